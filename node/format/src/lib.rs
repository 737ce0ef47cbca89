//! Text formats: YAML, times, configuration files, and the import of tables and trees.

pub mod config;
pub mod import;
pub mod size;
pub mod text;
pub mod time;
pub mod yaml;
