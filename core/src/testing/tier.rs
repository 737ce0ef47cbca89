//! The two tiers of tests, which differ in how many random cases they draw.

/// Divisor for the number of cases in the first tier, which runs without optimisation.
const FIRST_TIER_DIVISOR: u32 = 8;

/// Returns whether this is the second tier, which `DRIFTLESS_TIER=2` selects.
pub fn is_second_tier() -> bool {
    std::env::var_os("DRIFTLESS_TIER").is_some_and(|tier| tier == "2")
}

/// Returns the number of cases for this tier, given the number for the second.
pub fn cases(second_tier: u32) -> u32 {
    if is_second_tier() { second_tier } else { second_tier.div_ceil(FIRST_TIER_DIVISOR) }
}
