//! Tests with the files of other systems.

mod again;
mod files;
mod layers;
mod replay;
