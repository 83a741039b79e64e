//! The macro behind the methods of [`Node`](super::Node) that only delegate.

/// Implements methods by calling the methods of the same name on a field.
macro_rules! delegate {
    ($field:ident: $(
        $(#[$meta:meta])* $vis:vis fn $name:ident($($arg:ident: $ty:ty),*) $(-> $result:ty)?;
    )*) => {
        $($(#[$meta])* $vis fn $name(&self, $($arg: $ty),*) $(-> $result)? {
            self.$field.$name($($arg),*)
        })*
    };
}

pub(super) use delegate;
