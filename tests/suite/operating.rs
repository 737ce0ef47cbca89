//! End-to-end tests of operators' everyday tasks.

mod bad_input;
mod change_states;
mod commands;
mod conditions;
mod demo;
mod examples;
mod guards;
mod impact;
mod kubectl;
mod oversized_input;
mod policy;
mod provenance;
mod rollouts;
mod running;
mod signals;
mod strategies;
mod trace;
mod verbs;
