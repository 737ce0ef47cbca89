//! Tests of maintenance windows at a site that is disconnected from all hubs for a year.

use driftless_format::time::parse_rfc3339;

use super::*;

const MINUTE_MS: u64 = 60_000;

/// A daylight saving transition: its instant, and the UTC offsets in minutes before and after it.
type DstTransition = (&'static str, i64, i64);

/// The daylight saving transitions of 2027 per time zone, as `zdump -v` prints them.
const CHANGES: [(&str, [DstTransition; 2]); 4] = [
    ("Europe.Berlin", [("2027-03-28T01:00:00Z", 60, 120), ("2027-10-31T01:00:00Z", 120, 60)]),
    ("America.New_York", [("2027-03-14T07:00:00Z", -300, -240), ("2027-11-07T06:00:00Z", -240, -300)]),
    ("Australia.Lord_Howe", [("2027-04-03T15:00:00Z", 660, 630), ("2027-10-02T15:30:00Z", 630, 660)]),
    ("America.Santiago", [("2027-04-04T03:00:00Z", -180, -240), ("2027-09-05T04:00:00Z", -240, -180)]),
];

#[tokio::test]
async fn changes_arrive_by_the_wall_clock_across_both_changes_of_daylight_saving() {
    for (zone, changes) in CHANGES {
        let store = SiteFixture::open().await;
        let labels =
            json!({"driftless.dev/timezone": zone, "driftless.dev/window": "sat.2330-0030_sun.0130-0230"});
        store.put(Kind::Site, "store-17", json!({"metadata": {"labels": labels}})).await;
        let mut edge = store.start_manual(None).await;
        let mut replicas = 1;
        store.profile(replicas).await;
        edge.round().await.unwrap();
        assert!(edge.active.is_some(), "a first configuration waits for no window");
        for (instant, before, after) in changes {
            let instant_ms = parse_rfc3339(instant).unwrap();
            let mut opened = 0;
            for quarter in 0..40 {
                let now_ms = instant_ms - 300 * MINUTE_MS + quarter * 15 * MINUTE_MS;
                store.bench.pass(now_ms - store.bench.now_ms());
                let runs = |edge: &ApplierLoop| {
                    edge.active.as_ref().unwrap().value()["values"]["pos"]["replicas"].clone()
                };
                // A pending change is applied as soon as the clock enters the window.
                if runs(&edge) == replicas {
                    replicas += 1;
                    store.profile(replicas).await;
                }
                edge.round().await.unwrap();
                let offset = if now_ms < instant_ms { before } else { after };
                let minute = (now_ms / MINUTE_MS).saturating_add_signed(offset) % 1_440;
                let is_open = matches!(minute, 1_410..|..30| 90..150);
                assert_eq!(runs(&edge) == replicas, is_open, "{zone}, minute {minute} near {instant}");
                assert!(applied(if is_open { "Applied" } else { "OutsideWindow" })(&store.status().await));
                opened += u32::from(is_open);
            }
            assert!((6..=10).contains(&opened), "{zone} {instant}: {opened}");
        }
    }
}

#[tokio::test]
async fn an_edge_wakes_when_its_window_opens() {
    let store = SiteFixture::open().await;
    let labels = json!({"driftless.dev/timezone": "UTC", "driftless.dev/window": "1401-1402"});
    store.put(Kind::Site, "store-17", json!({"metadata": {"labels": labels}})).await;
    store.bench.pass(MINUTE_MS - 200);
    let mut edge = store.start();
    store.profile(2).await;
    edge.runs(2).await;
    store.profile(3).await;
    store.wait_for_status(applied("OutsideWindow")).await;
    store.bench.pass(200);
    edge.runs(3).await;
}
