//! The macro that declares a format.

/// Implements [`Field`](crate::codec::Field) for structs or enums, from the order of their fields.
///
/// A struct is stored as the constants in brackets, if any, and then its fields. Decoding fails if a constant differs.
/// An enum is stored as a tag byte and then the variant's fields. `as` chooses a field's
/// [`Encoding`](crate::codec::Encoding).
///
/// ```
/// use felix_model::codec::{Prefixed, encode, layout};
///
/// const VERSION: u8 = 1;
///
/// struct Note {
///     author: String,
///     state: State,
/// }
///
/// enum State {
///     Draft,
///     Sent(u16),
/// }
///
/// layout! { Note [VERSION] { state, author as Prefixed<u32> } }
/// layout! { enum State { 0 => Draft, 1 => Sent(copies) } }
///
/// let note = Note { author: "a".to_owned(), state: State::Sent(2) };
/// assert_eq!(encode(&note), [1, 1, 0, 2, 0, 0, 0, 1, b'a']);
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! __layout {
    (@put $value:expr, $to:ident) => {
        $crate::codec::Field::put($value, $to)
    };
    (@put $value:expr, $to:ident, $encoding:ty) => {
        <$encoding as $crate::codec::Encoding<_>>::put($value, $to)
    };
    (@read $from:ident) => {
        $crate::codec::Field::read($from)?
    };
    (@read $from:ident, $encoding:ty) => {
        <$encoding as $crate::codec::Encoding<_>>::read($from)?
    };
    ($(
        enum $name:ty {$(
            $tag:literal => $variant:ident
            $(( $($item:ident $(as $item_encoding:ty)?),* ))?
            $({ $($field:ident $(as $encoding:ty)?),* })?
        ),* $(,)?}
    )+) => {$(
        impl $crate::codec::Field for $name {
            #[inline]
            fn put(&self, to: &mut impl $crate::codec::BufMut) {
                match self {$(
                    Self::$variant $(($($item),*))? $({ $($field),* })? => {
                        <u8 as $crate::codec::Field>::put(&$tag, to);
                        $($( $crate::codec::layout!(@put $item, to $(, $item_encoding)?); )*)?
                        $($( $crate::codec::layout!(@put $field, to $(, $encoding)?); )*)?
                    }
                )*}
            }

            #[inline]
            fn read(from: &mut impl $crate::codec::Cursor) -> Option<Self> {
                match from.field::<u8>()? {
                    $($tag => Some(Self::$variant
                        $(($( $crate::codec::layout!(@read from $(, $item_encoding)?) ),*))?
                        $({$( $field: $crate::codec::layout!(@read from $(, $encoding)?) ),*})?
                    ),)*
                    _ => None,
                }
            }
        }
    )+};
    ($(
        $name:ty $([ $($constant:expr),+ ])? { $($field:tt $(as $encoding:ty)?),+ $(,)? }
    )+) => {$(
        impl $crate::codec::Field for $name {
            #[inline]
            fn put(&self, to: &mut impl $crate::codec::BufMut) {
                $($( $crate::codec::Field::put(&$constant, to); )+)?
                $( $crate::codec::layout!(@put &self.$field, to $(, $encoding)?); )+
            }

            #[inline]
            fn read(from: &mut impl $crate::codec::Cursor) -> Option<Self> {
                $($( from.constant(&$constant)?; )+)?
                Some(Self {$( $field: $crate::codec::layout!(@read from $(, $encoding)?), )+})
            }
        }
    )+};
}
