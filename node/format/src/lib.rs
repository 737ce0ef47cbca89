//! File formats: YAML, times, configuration files, archives, and the import of tables and trees.

pub mod archive;
pub mod config;
pub mod import;
pub mod limit;
pub mod size;
pub mod text;
pub mod time;
pub mod yaml;
