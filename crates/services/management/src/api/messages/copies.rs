//! Makes the requests take turns whose response holds a copy of a payload of unknown size.

use crate::api::ApiResult;
use crate::budget::{MemoryBudget, fetch_bytes_max};
use crate::error::ApiError;
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::response::Response;
use leveret_model::view::payload::COPIED_BYTES_MAX;

/// The turns of the responses that this node builds.
pub(in crate::api) static BUILT: Turns = Turns(MemoryBudget::mib(512));

/// The turns of those that it relays. With shared turns, two nodes could wait for each other.
pub(in crate::api) static RELAYED: Turns = Turns(MemoryBudget::mib(512));

/// The memory of one turn. A node has one turn for each GiB of its memory, from one to four.
const TURN_BYTES: usize = 128 << 20;

pub(in crate::api) struct Turns(MemoryBudget);

impl Turns {
    /// Runs `respond` in a turn, unless payloads are truncated to a small size. A large response
    /// keeps the turn until it is sent.
    pub(in crate::api) async fn run(
        &'static self,
        truncate: Option<usize>,
        respond: impl Future<Output = ApiResult>,
    ) -> ApiResult {
        if truncate.is_some_and(|bytes| bytes <= COPIED_BYTES_MAX) {
            return respond.await;
        }
        let turn = self.0.reserve(TURN_BYTES).await?;
        let response = respond.await?;
        if response.body().size_hint().lower() <= fetch_bytes_max() as u64 {
            return Ok(response);
        }
        let (parts, body) = response.into_parts();
        let text = to_bytes(body, usize::MAX).await;
        let text = text.map_err(|error| ApiError::unavailable(error.to_string()))?;
        Ok(Response::from_parts(parts, Body::from(turn.attach(text))))
    }
}
