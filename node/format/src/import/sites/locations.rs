//! Infers a site's country, state and region from its address, using the mapping's country rules.
//!
//! A state code such as `WA` is ambiguous, so a row without a country gets one from its postal code or full state name.
//! Codes are used only if at least half of such rows have a state of that country, and at least one of them identifies
//! the country unambiguously.

use std::collections::BTreeMap;

use regex::Regex;

use crate::import::labels::slugify;
use crate::import::mapping::Mapping;

/// The address fields of one CSV row.
pub(super) struct Address<'r> {
    pub(super) country: &'r str,
    pub(super) states: Vec<&'r str>,
    pub(super) postal_code: &'r str,
}

/// The country, state and region inferred from an address.
#[derive(Default)]
pub(super) struct SiteLocation<'m> {
    pub(super) country: Option<&'m str>,
    /// Whether the user gave the country for all rows.
    pub(super) is_given: bool,
    pub(super) state: Option<String>,
    pub(super) region: Option<&'m str>,
}

/// Resolves addresses using a mapping's country rules and statistics from the first pass over a table.
pub(super) struct LocationResolver<'m> {
    countries: Vec<CountryMatcher<'m>>,
    given: Option<&'m str>,
    /// The number of rows that have a state and no country.
    open_rows: usize,
}

struct CountryMatcher<'m> {
    code: &'m str,
    region: Option<&'m str>,
    postal_code: Option<Regex>,
    /// The country's states, keyed by the slugs of their codes and names.
    states: BTreeMap<String, CountryState<'m>>,
    /// Number of rows without a country whose state belongs to this country.
    rows: usize,
    /// Whether the table is inferred to cover this country, so that a state code alone identifies it.
    is_of_table: bool,
}

#[derive(Clone, Copy)]
struct CountryState<'m> {
    code: &'m str,
    region: &'m str,
    evidence: CountryEvidence,
}

/// How strongly a way of writing a state identifies its country, weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CountryEvidence {
    SharedCode,
    Code,
    Name,
}

impl<'m> LocationResolver<'m> {
    pub(super) fn new(mapping: &'m Mapping, given: Option<&'m str>) -> Self {
        let countries = mapping.countries.iter().map(|(country, rules)| {
            let mut states = BTreeMap::new();
            for (region, code, name) in rules
                .states
                .iter()
                .flat_map(|(region, all)| all.iter().map(move |(code, name)| (region, code, name)))
            {
                let is_shared = rules.shared_states.iter().any(|shared| shared.eq_ignore_ascii_case(code));
                let state = |sign| CountryState { code, region, evidence: sign };
                states.insert(slugify(name), state(CountryEvidence::Name));
                states.insert(slugify(&format!("{country}-{code}")), state(CountryEvidence::Name));
                states.insert(
                    slugify(code),
                    state(if is_shared { CountryEvidence::SharedCode } else { CountryEvidence::Code }),
                );
            }
            let postal_code = rules
                .postal_code
                .as_deref()
                .map(|pattern| Regex::new(pattern).expect("a mapping is checked"));
            CountryMatcher {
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
        let is_elsewhere = |country: &CountryMatcher<'_>| {
            country.has_postal_code(address) && country.state(address).is_none()
        };
        if !address.country.is_empty() || address.states.is_empty() || self.countries.iter().any(is_elsewhere)
        {
            return;
        }
        self.open_rows += 1;
        for country in &mut self.countries {
            if let Some(state) = country.state(address) {
                country.rows += 1;
                country.is_of_table |=
                    state.evidence > CountryEvidence::SharedCode || country.has_postal_code(address);
            }
        }
    }

    /// Finishes the first pass by deciding which countries the table covers.
    pub(super) fn finish_first_pass(&mut self) {
        self.countries
            .iter_mut()
            .for_each(|country| country.is_of_table &= country.rows * 2 >= self.open_rows);
    }

    pub(super) fn of(&self, address: &Address<'_>) -> SiteLocation<'m> {
        let given = self.given.filter(|_| address.country.is_empty());
        let named = slugify(given.unwrap_or(address.country));
        let found =
            |test: &dyn Fn(&CountryMatcher<'m>) -> bool| self.countries.iter().find(|country| test(country));
        let country = match named.as_str() {
            "" => found(&|country| country.states.is_empty() && country.has_postal_code(address)).or_else(
                || {
                    found(&|country| {
                        country.state(address).is_some_and(|state| {
                            country.is_of_table
                                || state.evidence == CountryEvidence::Name
                                || country.has_postal_code(address)
                        })
                    })
                },
            ),
            named => found(&|country| country.code == named),
        };
        let state = country.and_then(|country| country.state(address));
        SiteLocation {
            country: country.map(|country| country.code).or(given),
            is_given: given.is_some(),
            state: state.map(|state| slugify(state.code)),
            region: state.map(|state| state.region).or(country.and_then(|country| country.region)),
        }
    }
}

impl<'m> CountryMatcher<'m> {
    fn state(&self, address: &Address<'_>) -> Option<CountryState<'m>> {
        let mut known = address.states.iter().filter_map(|state| self.states.get(&slugify(state)));
        let first = *known.next()?;
        Some(CountryState {
            evidence: known.map(|state| state.evidence).fold(first.evidence, CountryEvidence::max),
            ..first
        })
    }

    fn has_postal_code(&self, address: &Address<'_>) -> bool {
        self.postal_code.as_ref().is_some_and(|pattern| pattern.is_match(address.postal_code))
    }
}
