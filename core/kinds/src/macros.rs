//! The macro that expands the table into an enumeration and its definitions.

/// Defines `Kind` with one variant for each row, `Kind::definition`, and `EVERY_KIND` in the order of the rows.
macro_rules! kinds {
    ($(
        $(#[$doc:meta])*
        $kind:ident = $code:literal {
            placement: $placement:ident,
            writers: $writers:ident,
            $($rule:ident: $rule_value:expr,)*
        } api { $($attribute:ident: $attribute_value:expr,)+ }
    )+) => {
        /// The kind of a document, as in Kubernetes. It determines the document's schema, permitted writers and scope.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        pub enum Kind {
            $($(#[$doc])* $kind = $code,)+
        }

        pub(crate) const EVERY_KIND: &[Kind] = &[$(Kind::$kind),+];

        impl Kind {
            /// Returns the kind's row of the table.
            pub const fn definition(self) -> &'static KindDefinition {
                match self {$(
                    Self::$kind => &const {
                        KindDefinition {
                            $($rule: $rule_value,)*
                            ..KindDefinition::new(
                                stringify!($kind),
                                Placement::$placement,
                                Writers::$writers,
                                ServedKind { kind: Kind::$kind, $($attribute: $attribute_value,)+ },
                            )
                        }
                    },
                )+}
            }
        }
    };
}
