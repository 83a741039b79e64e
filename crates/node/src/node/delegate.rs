//! The macro behind the trait implementations of [`Node`](super::Node).

/// Implements trait methods by calling the methods of the same name on a field.
macro_rules! delegate {
    ($field:ident: $(fn $name:ident($($arg:ident: $ty:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($arg: $ty),*) $(-> $result)? {
            self.$field.$name($($arg),*)
        })*
    };
}

pub(super) use delegate;
