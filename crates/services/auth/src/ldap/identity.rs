//! The identities that searches run as, and the passwords that are kept for them.
//!
//! A user's password may change while the user is connected, and failed binds lock an account. All
//! logins of one name therefore share an [`Identity`], which binds only when no connection is bound
//! as it, and forgets its password at the first refusal. A later login supplies the new one.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// The name and password of a simple bind. Both are empty for an anonymous one.
pub(super) struct Identity {
    pub(super) name: String,
    /// `None` once the server has refused a user's password.
    password: Mutex<Option<String>>,
    /// Held while a user's search waits for a connection or binds one, so that an outdated password
    /// is tried once. `None` for a configured account, which is always tried again.
    pub(super) turn: Option<tokio::sync::Mutex<()>>,
    /// Notified when a connection of this identity becomes idle. Each has a weak reference to it.
    released: Arc<Notify>,
}

/// The identity that a connection is bound as. It does not keep the password in memory.
#[derive(Default)]
pub(super) struct Owner(Weak<Notify>);

/// The identities of the users who are logged in, by bind name.
#[derive(Default)]
pub(super) struct Users(Mutex<HashMap<String, Weak<Identity>>>);

impl Identity {
    /// Creates the identity of an account in the configuration.
    pub(super) fn configured(name: String, password: String) -> Self {
        Self { name, password: Mutex::new(Some(password)), turn: None, released: Arc::default() }
    }

    pub(super) fn password(&self) -> Option<String> {
        self.password.lock().clone()
    }

    /// Records that the server has refused `password` for this name.
    pub(super) fn note_refusal(&self, password: &str) {
        if self.turn.is_some() {
            self.password.lock().take_if(|kept| *kept == password);
        }
    }

    pub(super) fn owner(&self) -> Owner {
        Owner(Arc::downgrade(&self.released))
    }

    pub(super) fn owns(&self, owner: &Owner) -> bool {
        owner.0.as_ptr() == Arc::as_ptr(&self.released)
    }

    /// Returns whether any connection, idle or busy, is bound as this identity.
    pub(super) fn has_connection(&self) -> bool {
        Arc::weak_count(&self.released) > 0
    }

    /// Waits until a connection may have become idle.
    pub(super) async fn released(&self) {
        self.released.notified().await;
    }
}

impl Owner {
    /// Returns a number that tells identities apart, or `None` if the identity is no longer in use.
    pub(super) fn key(&self) -> Option<usize> {
        (self.0.strong_count() > 0).then(|| self.0.as_ptr().addr())
    }

    pub(super) fn notify_release(&self) {
        if let Some(released) = self.0.upgrade() {
            released.notify_one();
        }
    }
}

impl Users {
    /// Returns the identity of a user whose password the server has just accepted.
    pub(super) fn admit(&self, name: &str, password: &str) -> Arc<Identity> {
        let mut users = self.0.lock();
        if let Some(identity) = users.get(name).and_then(Weak::upgrade) {
            *identity.password.lock() = Some(password.to_owned());
            return identity;
        }
        if users.len() == users.capacity() {
            users.retain(|_, identity| identity.strong_count() > 0);
            let n_users = users.len();
            users.reserve(n_users);
        }
        let identity = Arc::new(Identity {
            turn: Some(tokio::sync::Mutex::default()),
            ..Identity::configured(name.to_owned(), password.to_owned())
        });
        users.insert(name.to_owned(), Arc::downgrade(&identity));
        identity
    }

    /// Records that the server has refused a login.
    pub(super) fn note_refusal(&self, name: &str, password: &str) {
        if let Some(identity) = self.0.lock().get(name).and_then(Weak::upgrade) {
            identity.note_refusal(password);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_password_is_forgotten_until_a_login_brings_another() {
        let users = Users::default();
        let anna = users.admit("anna", "old");
        users.note_refusal("anna", "guess");
        assert_eq!(anna.password().as_deref(), Some("old"));
        users.note_refusal("anna", "old");
        assert_eq!(anna.password(), None);
        users.admit("anna", "new");
        assert_eq!(anna.password().as_deref(), Some("new"));
    }

    #[test]
    fn users_who_have_left_are_dropped() {
        let users = Users::default();
        (0..1000).for_each(|n| drop(users.admit(&n.to_string(), "pw")));
        assert!(users.0.lock().len() < 10);
    }
}
