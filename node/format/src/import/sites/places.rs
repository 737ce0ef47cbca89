//! Infers a site's country, state and region from its address, using the mapping's country rules.
//!
//! A state code such as `WA` is ambiguous, so a row without a country gets one from its postal code or full state name.
//! Codes are used only if at least half of such rows have a state of that country, and at least one of them identifies
//! the country unambiguously.

use std::collections::BTreeMap;

use regex::Regex;

use crate::import::labels::latin;
use crate::import::mapping::Mapping;

/// The address fields of one CSV row.
pub(super) struct Address<'r> {
    pub(super) country: &'r str,
    pub(super) states: Vec<&'r str>,
    pub(super) postal_code: &'r str,
}

/// The country, state and region inferred from an address.
#[derive(Default)]
pub(super) struct Place<'m> {
    pub(super) country: Option<&'m str>,
    /// Whether the user gave the country for all rows.
    pub(super) is_given: bool,
    pub(super) state: Option<String>,
    pub(super) region: Option<&'m str>,
}

/// Resolves addresses using a mapping's country rules and statistics from the first pass over a table.
pub(super) struct Places<'m> {
    countries: Vec<Country<'m>>,
    given: Option<&'m str>,
    /// The number of rows that have a state and no country.
    open_rows: usize,
}

struct Country<'m> {
    code: &'m str,
    region: Option<&'m str>,
    postal_code: Option<Regex>,
    /// The country's states, keyed by the slugs of their codes and names.
    states: BTreeMap<String, State<'m>>,
    /// Number of rows without a country whose state belongs to this country.
    rows: usize,
    /// Whether the table is inferred to cover this country, so that a state code alone identifies it.
    is_of_table: bool,
}

#[derive(Clone, Copy)]
struct State<'m> {
    code: &'m str,
    region: &'m str,
    sign: Sign,
}

/// How strongly a way of writing a state identifies its country, weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sign {
    SharedCode,
    Code,
    Name,
}

impl<'m> Places<'m> {
    pub(super) fn new(mapping: &'m Mapping, given: Option<&'m str>) -> Self {
        let countries = mapping.countries.iter().map(|(country, rules)| {
            let mut states = BTreeMap::new();
            for (region, code, name) in rules
                .states
                .iter()
                .flat_map(|(region, all)| all.iter().map(move |(code, name)| (region, code, name)))
            {
                let is_shared = rules.shared_states.iter().any(|shared| shared.eq_ignore_ascii_case(code));
                let state = |sign| State { code, region, sign };
                states.insert(latin(name), state(Sign::Name));
                states.insert(latin(&format!("{country}-{code}")), state(Sign::Name));
                states.insert(latin(code), state(if is_shared { Sign::SharedCode } else { Sign::Code }));
            }
            let postal_code = rules
                .postal_code
                .as_deref()
                .map(|pattern| Regex::new(pattern).expect("a mapping is checked"));
            Country {
                code: country,
                region: rules.region.as_deref(),
                postal_code,
                states,
                rows: 0,
                is_of_table: false,
            }
        });
        Self { countries: countries.collect(), given, open_rows: 0 }
    }

    /// Records one row's address during the first pass.
    pub(super) fn learn(&mut self, address: &Address<'_>) {
        let is_elsewhere =
            |country: &Country<'_>| country.has_postal_code(address) && country.state(address).is_none();
        if !address.country.is_empty() || address.states.is_empty() || self.countries.iter().any(is_elsewhere)
        {
            return;
        }
        self.open_rows += 1;
        for country in &mut self.countries {
            if let Some(state) = country.state(address) {
                country.rows += 1;
                country.is_of_table |= state.sign > Sign::SharedCode || country.has_postal_code(address);
            }
        }
    }

    /// Finishes the first pass by deciding which countries the table covers.
    pub(super) fn settle(&mut self) {
        self.countries
            .iter_mut()
            .for_each(|country| country.is_of_table &= country.rows * 2 >= self.open_rows);
    }

    pub(super) fn of(&self, address: &Address<'_>) -> Place<'m> {
        let given = self.given.filter(|_| address.country.is_empty());
        let named = latin(given.unwrap_or(address.country));
        let found = |test: &dyn Fn(&Country<'m>) -> bool| self.countries.iter().find(|country| test(country));
        let country = match named.as_str() {
            "" => found(&|country| country.states.is_empty() && country.has_postal_code(address)).or_else(
                || {
                    found(&|country| {
                        country.state(address).is_some_and(|state| {
                            country.is_of_table
                                || state.sign == Sign::Name
                                || country.has_postal_code(address)
                        })
                    })
                },
            ),
            named => found(&|country| country.code == named),
        };
        let state = country.and_then(|country| country.state(address));
        Place {
            country: country.map(|country| country.code).or(given),
            is_given: given.is_some(),
            state: state.map(|state| latin(state.code)),
            region: state.map(|state| state.region).or(country.and_then(|country| country.region)),
        }
    }
}

impl<'m> Country<'m> {
    fn state(&self, address: &Address<'_>) -> Option<State<'m>> {
        let mut known = address.states.iter().filter_map(|state| self.states.get(&latin(state)));
        let first = *known.next()?;
        Some(State { sign: known.map(|state| state.sign).fold(first.sign, Sign::max), ..first })
    }

    fn has_postal_code(&self, address: &Address<'_>) -> bool {
        self.postal_code.as_ref().is_some_and(|pattern| pattern.is_match(address.postal_code))
    }
}
