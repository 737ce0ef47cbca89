//! Property tests: replicas that have exchanged all events converge, whichever node fences epochs and when.

use proptest::prelude::*;

use super::*;

/// Number of simulated nodes: two hubs, the site's node, and a clone of it.
const NODES: usize = 4;

#[derive(Debug, Clone)]
enum Step {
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

fn step() -> impl Strategy<Value = Step> {
    let edge = 2..NODES;
    let node = 0..NODES;
    prop_oneof![
        6 => (edge.clone(), 0..3u8, any::<u8>()).prop_map(|(node, name, value)| Step::Say { node, name, value }),
        1 => (edge.clone(), 0..3u8).prop_map(|(node, name)| Step::Checkpoint { node, name }),
        6 => (node.clone(), node.clone()).prop_map(|(from, to)| Step::Carry { from, to }),
        1 => node.prop_map(|node| Step::Compact { node }),
        5 => edge.clone().prop_map(|node| Step::Restart { node }),
        1 => edge.clone().prop_map(|node| Step::Image { node }),
        1 => edge.clone().prop_map(|node| Step::RollBack { node }),
        3 => (edge, 1..4usize).prop_map(|(node, boots_max)| Step::Close { node, boots_max }),
    ]
}

struct World {
    nodes: Vec<Node>,
    images: [Option<MemoryStore>; NODES],
    now_ms: u64,
}

impl World {
    fn new() -> Self {
        let (a, b, edge) = fleet_of_boots();
        let copy = restart(&edge, 101);
        Self { nodes: vec![a, b, edge, copy], images: Default::default(), now_ms: 1_000 }
    }

    fn take(&mut self, step: &Step) {
        self.now_ms += 1;
        match *step {
            Step::Say { node, name, value } => {
                says(&mut self.nodes[node], &format!("m{name}"), &value.to_string());
            }
            Step::Checkpoint { node, name } => {
                let machine = document(Kind::Machine, &format!("store-17.m{name}"));
                self.nodes[node].checkpoint(&machine, 1).unwrap();
                self.nodes[node].commit().unwrap();
            }
            Step::Carry { from, to } if from != to => {
                let [from, to] = self.nodes.get_disjoint_mut([from, to]).unwrap();
                let merged = carry(from, to);
                assert!(merged.wanted.is_empty() && merged.refused.is_empty(), "{merged:?}");
            }
            Step::Carry { .. } => {}
            Step::Compact { node } => self.nodes[node].compact().unwrap(),
            Step::Restart { node } => {
                let after = restart(&self.nodes[node], self.now_ms);
                same(&self.nodes[node], &after);
                self.nodes[node] = after;
            }
            Step::Image { node } => self.images[node] = Some(self.nodes[node].store().fork()),
            Step::RollBack { node } => {
                if let Some(image) = self.images[node].take() {
                    self.nodes[node] = open_site(image, EDGE, self.now_ms);
                }
            }
            Step::Close { node, boots_max } => {
                close(&mut self.nodes[node], ClosingPolicy { boots_max, boots_kept: 1 });
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(96)))]

    #[test]
    fn nodes_that_exchanged_everything_are_the_same(steps in prop::collection::vec(step(), 1..60)) {
        let mut world = World::new();
        steps.iter().for_each(|step| world.take(step));
        for _ in 0..3 {
            for (from, to) in [(2, 0), (3, 1), (0, 1), (1, 0), (0, 2), (1, 3)] {
                world.take(&Step::Carry { from, to });
            }
        }
        for node in 1..NODES {
            same(&world.nodes[0], &world.nodes[node]);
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
            same(&world.nodes[0], &world.nodes[node]);
        }
    }
}

/// A replica that received a fence late logs it after the events that depend on it, and so sends those first.
#[test]
fn events_that_need_a_later_boot_retirement_are_taken_with_it() {
    let mut world = World::new();
    let say = |node, value| Step::Say { node, name: 2, value };
    let close = Step::Close { node: 3, boots_max: 1 };
    for step in [say(2, 0), Step::Say { node: 3, name: 0, value: 0 }, Step::Carry { from: 2, to: 3 }] {
        world.take(&step);
    }
    for step in [close, Step::Checkpoint { node: 3, name: 2 }] {
        world.take(&step);
    }
    for step in [Step::Restart { node: 3 }, say(2, 1), say(3, 1)] {
        world.take(&step);
    }
    for (from, to) in [(2, 0), (3, 1), (0, 1), (1, 0), (0, 1)] {
        world.take(&Step::Carry { from, to });
    }
    same(&world.nodes[0], &world.nodes[1]);
}
