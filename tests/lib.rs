//! The end-to-end tests are in `suite/`. This library holds [`fuzzing`], which is shared by a test there and the
//! targets in `fuzz/`.

pub mod fuzzing;
