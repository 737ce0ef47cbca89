# What the columns of a table of stores become. A file of your own needs only the parts that differ.
# Of a list of columns, the first that the table has counts. A single column has to be there.
# Letter case, spaces and punctuation in the names of columns do not matter.

# The number of the store, for the name of its site.
name: [store_number, clientkey, store_id, store_no, site_id, site, id, store_nr, store_code, site_number, site_code,
  shop_id, branch_id, location_id, store]
region: [region]

# Later columns of a list fill the empty cells of the first. A label of your own is added to these.
labels:
  country: [country, country_code, country_iso, iso_country, country_name, land, pays]
  state: [state, state_name]
  city: [city, town]

# Each becomes import.driftless.dev/KEY, unless the key has a prefix. Columns that change daily would only cause writes.
annotations:
  name: [name, store_name]
  brand: [brand]
  address: [address]
  street: [street]
  location: [location]
  city: [city, town]
  zip: [zip, zip_code, postal_code, postcode]
  state: [state]
  country: [country, country_code, country_iso, iso_country, country_name, land, pays]
  timezone: [timezone]
  latitude: [latitude, lat]
  longitude: [longitude, lng, lon, long]
  phone: [phone]

# Annotations in which a decimal comma becomes a point.
numbers: [latitude, longitude]
# Columns to leave out, though a list above names them.
ignore: []
# Words for an empty cell, beside NULL, n/a and dashes.
empty: [none]
# Other spellings of a label's value, as in {city: {cologne: [Köln, Koeln]}}.
values:
  country:
    us: [USA, U.S., U.S.A., United States, United States of America]

# A row without a region gets the one that this part gives its state or its country. Otherwise the name of the country
# is the region. --region goes before that name, unless the first column of the list above has it in Latin letters.
countries:
  us:
    # The regions of the United States Census Bureau.
    states:
      us-northeast: {
        ct: Connecticut, me: Maine, ma: Massachusetts, nh: New Hampshire, nj: New Jersey, ny: New York,
        pa: Pennsylvania, ri: Rhode Island, vt: Vermont}
      us-midwest: {
        il: Illinois, in: Indiana, ia: Iowa, ks: Kansas, mi: Michigan, mn: Minnesota, mo: Missouri, ne: Nebraska,
        nd: North Dakota, oh: Ohio, sd: South Dakota, wi: Wisconsin}
      us-south: {
        al: Alabama, ar: Arkansas, de: Delaware, dc: District of Columbia, fl: Florida, ga: Georgia, ky: Kentucky,
        la: Louisiana, md: Maryland, ms: Mississippi, nc: North Carolina, ok: Oklahoma, sc: South Carolina,
        tn: Tennessee, tx: Texas, va: Virginia, wv: West Virginia}
      us-west: {
        ak: Alaska, az: Arizona, ca: California, co: Colorado, hi: Hawaii, id: Idaho, mt: Montana, nv: Nevada,
        nm: New Mexico, or: Oregon, ut: Utah, wa: Washington, wy: Wyoming}
    # Other countries use these codes too, so they alone do not tell the country of a table.
    sharedStates: [al, ar, ct, me, mi, mo, ms, mt, ne, pa, sc, tn, wa]
    # A pattern that tells the country of a row without one.
    postalCode: '^[0-9]{5}-[0-9]{4}$'
  ca:
    postalCode: '^[A-Za-z][0-9][A-Za-z] ?[0-9][A-Za-z][0-9]$'
