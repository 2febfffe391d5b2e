//! The macros that mark planted bugs and injection sites in other crates.
//!
//! Their `cfg` attributes refer to the features of the crate that uses them.

/// Runs a statement if one of these bugs is planted: `planted!(A | B, statement);`.
///
/// If the calling crate is built without its `planted-bugs` feature, the statement is type-checked, but never runs and
/// generates no code.
///
/// Without a statement, `planted!(A | B)` is a `bool`: whether one of the bugs is planted.
#[macro_export]
macro_rules! planted {
    ($($bug:ident)|+, $statement:expr $(,)?) => {
        if $crate::planted!($($bug)|+) {
            $statement;
        }
    };
    ($($bug:ident)|+) => {{
        #[cfg(feature = "planted-bugs")]
        let planted = $($crate::is_planted($crate::Bug::$bug))||+;
        #[cfg(not(feature = "planted-bugs"))]
        let planted = false;
        planted
    }};
}

/// Whether this injection site should trigger its rare behavior now. Always `false` if the calling crate is built
/// without its `buggify` feature.
#[macro_export]
macro_rules! buggify {
    ($site:ident) => {{
        #[cfg(feature = "buggify")]
        let fires = $crate::fires($crate::Site::$site);
        #[cfg(not(feature = "buggify"))]
        let fires = false;
        fires
    }};
}
