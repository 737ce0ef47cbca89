//! End-to-end tests that import files from other systems.

mod again;
mod files;
mod layers;
mod replay;
