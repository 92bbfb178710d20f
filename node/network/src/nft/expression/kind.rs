//! The expressions that rules may use. `table::trials` does not compile without a trial for each.

macro_rules! expression_kinds {
    ($($kind:ident = $name:literal,)*) => {
        /// Two kinds have the same name if a kernel can have one without the other.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ExpressionKind {
            $($kind,)*
        }

        impl ExpressionKind {
            pub(crate) const ALL: &[Self] = &[$(Self::$kind,)*];

            /// The kernel's name for the expression.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

expression_kinds! {
    Bitwise = "bitwise",
    ByteOrder = "byteorder",
    Compare = "cmp",
    Conntrack = "ct",
    ConntrackMark = "ct",
    Counter = "counter",
    Duplicate = "dup",
    ExtensionHeader = "exthdr",
    Fib = "fib",
    Immediate = "immediate",
    Lookup = "lookup",
    Masquerade = "masq",
    Meta = "meta",
    Nat = "nat",
    NumberGenerator = "numgen",
    Payload = "payload",
    Reject = "reject",
    Route = "rt",
    SetCounter = "dynset",
    SetUpdate = "dynset",
    XtConnmark = "match",
}
