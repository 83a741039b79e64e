//! Transient exchanges in peer frames below feature level 2.
//!
//! A node converts what it receives at any level, because its peers learn of a rise at different
//! times. The older form is unambiguous, so the frames need no version of their own.

use leveret_model::{Command, ExchangeDeclare};

use super::raft::has_older_forms;
use crate::metadata::FeatureLevel;
use crate::wire::proxy::TransientUpdate;
use crate::wire::routing::{Body, Delta, FullSet, Item};

impl Body {
    /// Returns the message in the form that every member can read at `level`.
    #[doc(hidden)]
    #[must_use]
    pub fn for_level(self, level: FeatureLevel) -> Self {
        if has_older_forms(level) { self.convert(ExchangeDeclare::convert_to_legacy) } else { self }
    }

    /// Returns a received message in its current form.
    #[doc(hidden)]
    #[must_use]
    pub fn into_current(self) -> Self {
        self.convert(ExchangeDeclare::convert_from_legacy)
    }

    fn convert(mut self, convert: fn(&mut ExchangeDeclare)) -> Self {
        if let Self::Delta(Delta { added: entries, .. })
        | Self::State { set: FullSet { entries, .. }, .. } = &mut self
        {
            for entry in entries {
                if let Item::Exchange { declare, .. } = &mut entry.item {
                    convert(declare);
                }
            }
        }
        self
    }
}

impl TransientUpdate {
    /// Returns the update in the form of feature level 0, the only one that sends it.
    #[doc(hidden)]
    #[must_use]
    pub fn into_legacy(self) -> Self {
        self.convert(ExchangeDeclare::convert_to_legacy)
    }

    /// Returns a received update in its current form.
    #[doc(hidden)]
    #[must_use]
    pub fn into_current(self) -> Self {
        self.convert(ExchangeDeclare::convert_from_legacy)
    }

    fn convert(mut self, convert: fn(&mut ExchangeDeclare)) -> Self {
        for command in &mut self.commands {
            if let Command::DeclareExchange(declare) = command {
                convert(declare);
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use leveret_model::Table;
    use leveret_model::exchange::federation::TYPE;

    use super::*;
    use crate::ids::Incarnation;
    use crate::wire::routing::{Entry, LogPosition, Tag};

    /// Returns the current and the older form of a declare.
    fn forms() -> [ExchangeDeclare; 2] {
        let marker = Table(vec![("x-leveret-exchange-type".into(), TYPE.into())]);
        [(TYPE, Table::new()), ("fanout", marker)].map(|(kind, arguments)| ExchangeDeclare {
            vhost: "/".into(),
            name: "x".into(),
            kind: kind.into(),
            durable: false,
            auto_delete: false,
            internal: true,
            arguments,
            user: "u".into(),
        })
    }

    #[test]
    fn routing_message_has_the_form_of_the_level() {
        let entries = |declare| {
            let tag = Tag { origin: Incarnation(1), batch: 1, serial: 1 };
            let item = Item::Exchange { declare, bound: false };
            vec![Entry { tag, made_at: LogPosition::MAX, item }]
        };
        let delta = |it| Body::Delta(Delta { batch: 1, added: entries(it), removed: Vec::new() });
        let state = |it| {
            let set = FullSet { seen: [].into(), entries: entries(it), removed: Vec::new() };
            Body::State { set, position: LogPosition::MAX, awaits: None, opens_link: false }
        };
        for [current, older] in [forms().map(delta), forms().map(state)] {
            assert_eq!(current.clone().for_level(FeatureLevel::V1), older);
            assert_eq!(current.clone().for_level(FeatureLevel::V2), current);
            assert_eq!(older.into_current(), current);
            assert_eq!(current.clone().into_current(), current);
        }
    }

    #[test]
    fn update_of_level_0_has_the_older_form() {
        let [current, older] = forms().map(|declare| {
            let commands = vec![Command::DeclareExchange(declare)];
            TransientUpdate { all: true, number: 1, commands }
        });
        assert_eq!(current.clone().into_legacy(), older);
        assert_eq!(older.into_current(), current);
    }
}
