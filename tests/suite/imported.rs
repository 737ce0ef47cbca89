//! End-to-end tests that import files from other systems.

mod files;
mod layers;
mod reimport;
mod replay;
