# What CI runs, exactly.
check:
    bash .ci/run

# The first tier of tests.
test:
    cargo test --workspace

# Many simulator seeds, and mutation testing.
long:
    .ci/long

# A fleet on this machine.
demo:
    cargo run -- demo

# Formatting and lints.
lint:
    cargo fmt --all -- --check
    cargo clippy --workspace --all-targets -- -D warnings

# Licences, bans and sources of dependencies (needs cargo-deny).
deny:
    cargo deny check
