//! Property tests: replicas that have exchanged all events converge, whichever node fences epochs and when.

use proptest::prelude::*;

use super::*;

/// Number of simulated nodes: two hubs, the site's node, and a clone of it.
const NODES: usize = 4;

#[derive(Debug, Clone)]
enum FenceTestStep {
    Say {
        node: usize,
        name: u8,
        value: u8,
    },
    Checkpoint {
        node: usize,
        name: u8,
    },
    Carry {
        from: usize,
        to: usize,
    },
    Compact {
        node: usize,
    },
    Restart {
        node: usize,
    },
    /// Takes a disk image of the node.
    Image {
        node: usize,
    },
    /// Restores the node from its last disk image.
    RollBack {
        node: usize,
    },
    /// Fences old writer epochs, whether or not the node has received all events.
    Close {
        node: usize,
        boots_max: usize,
    },
}

fn step() -> impl Strategy<Value = FenceTestStep> {
    let edge = 2..NODES;
    let node = 0..NODES;
    prop_oneof![
        6 => (edge.clone(), 0..3u8, any::<u8>()).prop_map(|(node, name, value)| FenceTestStep::Say { node, name, value }),
        1 => (edge.clone(), 0..3u8).prop_map(|(node, name)| FenceTestStep::Checkpoint { node, name }),
        6 => (node.clone(), node.clone()).prop_map(|(from, to)| FenceTestStep::Carry { from, to }),
        1 => node.prop_map(|node| FenceTestStep::Compact { node }),
        5 => edge.clone().prop_map(|node| FenceTestStep::Restart { node }),
        1 => edge.clone().prop_map(|node| FenceTestStep::Image { node }),
        1 => edge.clone().prop_map(|node| FenceTestStep::RollBack { node }),
        3 => (edge, 1..4usize).prop_map(|(node, boots_max)| FenceTestStep::Close { node, boots_max }),
    ]
}

struct FenceSimulation {
    nodes: Vec<FenceTestNode>,
    images: [Option<MemoryStore>; NODES],
    now_ms: u64,
}

impl FenceSimulation {
    fn new() -> Self {
        let (a, b, edge) = fleet_with_site_epoch();
        let copy = restart(&edge, 101);
        Self { nodes: vec![a, b, edge, copy], images: Default::default(), now_ms: 1_000 }
    }

    fn take(&mut self, step: &FenceTestStep) {
        self.now_ms += 1;
        match *step {
            FenceTestStep::Say { node, name, value } => {
                report_model(&mut self.nodes[node], &format!("m{name}"), &value.to_string());
            }
            FenceTestStep::Checkpoint { node, name } => {
                let machine = document(Kind::Machine, &format!("store-17.m{name}"));
                self.nodes[node].checkpoint(&machine, 1).unwrap();
                self.nodes[node].commit().unwrap();
            }
            FenceTestStep::Carry { from, to } if from != to => {
                let [from, to] = self.nodes.get_disjoint_mut([from, to]).unwrap();
                let merged = carry(from, to);
                assert!(merged.wanted.is_empty() && merged.refused.is_empty(), "{merged:?}");
            }
            FenceTestStep::Carry { .. } => {}
            FenceTestStep::Compact { node } => self.nodes[node].compact().unwrap(),
            FenceTestStep::Restart { node } => {
                let after = restart(&self.nodes[node], self.now_ms);
                assert_converged(&self.nodes[node], &after);
                self.nodes[node] = after;
            }
            FenceTestStep::Image { node } => self.images[node] = Some(self.nodes[node].store().fork()),
            FenceTestStep::RollBack { node } => {
                if let Some(image) = self.images[node].take() {
                    self.nodes[node] = open_site(image, EDGE, self.now_ms);
                }
            }
            FenceTestStep::Close { node, boots_max } => {
                close(&mut self.nodes[node], EpochFencePolicy { boots_max, boots_kept: 1 });
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(96)))]

    #[test]
    fn replicas_converge_after_full_exchange(steps in prop::collection::vec(step(), 1..60)) {
        let mut world = FenceSimulation::new();
        steps.iter().for_each(|step| world.take(step));
        for _ in 0..3 {
            for (from, to) in [(2, 0), (3, 1), (0, 1), (1, 0), (0, 2), (1, 3)] {
                world.take(&FenceTestStep::Carry { from, to });
            }
        }
        for node in 1..NODES {
            assert_converged(&world.nodes[0], &world.nodes[node]);
        }
        for node in &mut world.nodes {
            let names = ["m0", "m1", "m2"];
            let before = names.map(|name| model(node, name));
            node.compact().unwrap();
            node.rebuild_all().unwrap();
            prop_assert_eq!(before, names.map(|name| model(node, name)));
            prop_assert_eq!(node.scrub_scope(&site()).unwrap().unwrap().missing, 0);
        }
        for node in 1..NODES {
            assert_converged(&world.nodes[0], &world.nodes[node]);
        }
    }
}

/// A replica that received a fence late logs it after the events that depend on it, and so sends those first.
#[test]
fn events_awaiting_a_later_fence_are_applied_with_it() {
    let mut world = FenceSimulation::new();
    let say = |node, value| FenceTestStep::Say { node, name: 2, value };
    let close = FenceTestStep::Close { node: 3, boots_max: 1 };
    for step in [
        say(2, 0),
        FenceTestStep::Say { node: 3, name: 0, value: 0 },
        FenceTestStep::Carry { from: 2, to: 3 },
    ] {
        world.take(&step);
    }
    for step in [close, FenceTestStep::Checkpoint { node: 3, name: 2 }] {
        world.take(&step);
    }
    for step in [FenceTestStep::Restart { node: 3 }, say(2, 1), say(3, 1)] {
        world.take(&step);
    }
    for (from, to) in [(2, 0), (3, 1), (0, 1), (1, 0), (0, 1)] {
        world.take(&FenceTestStep::Carry { from, to });
    }
    assert_converged(&world.nodes[0], &world.nodes[1]);
}
