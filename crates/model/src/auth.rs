//! Authentication and authorisation: users, passwords, tokens and permission patterns.

mod backend;
mod decisions;
mod grant;
mod login;
mod password;
pub(crate) mod pattern;
mod permission;
pub(crate) mod spec;
mod token;
mod user;

pub use crate::error::token::TokenError;
pub use crate::renamed::auth::*;
pub use backend::{AuthBackends, InternalUsers, LoginClient, LoginError, LoginResult, Unavailable};
pub use decisions::{AccessCheck, Authorizer, Decisions, Subject};
pub use grant::Grant;
pub use login::{Credentials, LoginCounts, LoginProtocol, LoginRequest};
pub use password::{HashAlgorithm, PasswordError, PasswordHash, SALT_BYTES};
pub use pattern::Pattern;
#[doc(hidden)]
pub use pattern::{Dialect, Dialects};
pub(crate) use pattern::{PatternText, Weight};
pub use permission::{Permissions, Resource, TopicPermissions};
pub(crate) use permission::{fill_topic_pattern, fill_unescaped, is_valid_unescaped};
pub use token::{TokenValidator, WallClockOffset};
pub(crate) use user::OPERATOR;
pub use user::{PeerAddress, User};
