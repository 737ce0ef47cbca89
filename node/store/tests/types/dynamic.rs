//! Types that are generated at run time, and serialized by serde's real derived code.
//!
//! A [`Type`] is a tree of constructors. Each constructor is a derived struct or enum over [`Child`], which looks up
//! its own type by its path while it is deserialized.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use driftless_core::testing::random::Random;
use driftless_store::{Counter, List, Map, Set, Text, Whole};
use serde::{Deserialize, Deserializer, Serialize};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    Number,
    Duration,
    Counter,
    Set,
    Text,
    Struct,
    Flatten,
    External,
    Internal,
    Adjacent,
    Untagged,
    Option,
    Vec,
    Whole,
    PlainMap,
    Map,
    List,
}

#[derive(Debug, Clone)]
pub struct Type(pub Kind, pub Vec<Type>);

thread_local! {
    /// The types from the root to the value that is being deserialized.
    static TYPES: RefCell<Vec<Type>> = const { RefCell::new(vec![]) };
    /// Whether the program is the older version, whose structs lack the field `b`.
    pub static IS_OLDER: Cell<bool> = const { Cell::new(false) };
}

pub fn set_root(root: &Type) {
    TYPES.set(vec![Type(Kind::Whole, vec![root.clone()])]);
}

/// The `I`th child of the enclosing type. `Child<0>` is also the root.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Child<const I: usize>(pub Box<Value>);

type A = Child<0>;
type B = Child<1>;

macro_rules! enums {
    ($($name:ident $(#[$attribute:meta])?;)*) => {$(
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        $(#[$attribute])?
        pub enum $name {
            Percent { id: u64, percent: A },
            Cents { id: u64, cents: B },
            Nothing,
        }
    )*};
}

enums! { External; Internal #[serde(tag = "type")]; Adjacent #[serde(tag = "type", content = "value")]; }

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Untagged {
    Percent { id: u64, percent: A },
    Cents { id: u64, cents: B },
    Nothing(String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Newer {
    pub a: A,
    pub b: B,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Older {
    pub a: A,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Flatten {
    #[serde(flatten)]
    pub inner: Older,
    pub b: B,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Value {
    Number(u64),
    Duration(Duration),
    Counter(Counter),
    Set(Set<u64>),
    Text(Text),
    Struct(Newer),
    Older(Older),
    Flatten(Flatten),
    External(External),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
    Option(Option<A>),
    Vec(Vec<A>),
    Whole(Whole<A>),
    PlainMap(BTreeMap<String, A>),
    Map(Map<String, A>),
    List(List<A>),
}

impl<'de, const I: usize> Deserialize<'de> for Child<I> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let own = TYPES.with_borrow(|types| types.last().unwrap().1[I].clone());
        let kind = own.0;
        TYPES.with_borrow_mut(|types| types.push(own));
        let value = value_of(kind, deserializer);
        TYPES.with_borrow_mut(Vec::pop);
        value.map(|value| Self(Box::new(value)))
    }
}

fn value_of<'de, D: Deserializer<'de>>(kind: Kind, deserializer: D) -> Result<Value, D::Error> {
    macro_rules! by_kind {
        ($($name:ident)*) => {
            match kind {
                Kind::Struct if IS_OLDER.get() => Deserialize::deserialize(deserializer).map(Value::Older),
                $(Kind::$name => Deserialize::deserialize(deserializer).map(Value::$name),)*
            }
        };
    }
    by_kind!(Number Duration Counter Set Text Struct Flatten External Internal Adjacent Untagged Option Vec Whole PlainMap Map List)
}

impl Type {
    pub fn of(kind: Kind, child: &Self) -> Self {
        Self(kind, vec![child.clone(), child.clone()])
    }

    /// Generates a type from these kinds. Those before `Struct` have no children.
    pub fn random(random: &mut Random, depth: u32, kinds: &[Kind]) -> Self {
        let is_leaf = |kind: &Kind| (*kind as u8) < Kind::Struct as u8;
        let allowed: Vec<Kind> = kinds.iter().copied().filter(|kind| depth > 0 || is_leaf(kind)).collect();
        let kind = *random.pick(&allowed).unwrap();
        let children = (0..2).filter(|_| !is_leaf(&kind)).map(|_| Self::random(random, depth - 1, kinds));
        let mut children: Vec<Self> = children.collect();
        // serde's own buffer cannot tell `Some(None)` from `None`, and takes a missing field of a variant for `None`.
        if matches!(kind, Kind::Option | Kind::Untagged)
            && matches!(children[0].0, Kind::Option | Kind::Whole)
        {
            children[0] = Self(Kind::Number, vec![]);
        }
        Self(kind, children)
    }

    /// Generates a value. One that `is_full` has exactly one element, of the first child's type, in each container.
    pub fn value(&self, random: &mut Random, is_full: bool) -> Value {
        let (id, choice) = (random.bits() >> 24, if is_full { 0 } else { random.below(3) });
        let count = if is_full { 1 } else { random.below(3) };
        let mut child = |index: usize| Box::new(self.1[index].value(random, is_full));
        macro_rules! variant {
            ($name:ident, $nothing:expr) => {
                Value::$name(match choice {
                    0 => $name::Percent { id, percent: Child(child(0)) },
                    1 => $name::Cents { id, cents: Child(child(1)) },
                    _ => $nothing,
                })
            };
        }
        match self.0 {
            Kind::Number => Value::Number(id),
            Kind::Duration => Value::Duration(Duration::from_nanos(id)),
            Kind::Counter => Value::Counter(Counter::new(if is_full { 100 } else { id as i64 % 100 })),
            Kind::Set => Value::Set((0..count).collect()),
            Kind::Text => {
                Value::Text(if is_full { Text::default() } else { Text::new(format!("note {id}")) })
            }
            Kind::Struct => Value::Struct(Newer { a: Child(child(0)), b: Child(child(1)) }),
            Kind::Flatten => {
                Value::Flatten(Flatten { inner: Older { a: Child(child(0)) }, b: Child(child(1)) })
            }
            Kind::External => variant!(External, External::Nothing),
            Kind::Internal => variant!(Internal, Internal::Nothing),
            Kind::Adjacent => variant!(Adjacent, Adjacent::Nothing),
            Kind::Untagged => variant!(Untagged, Untagged::Nothing(id.to_string())),
            Kind::Option => Value::Option((count > 0).then(|| Child(child(0)))),
            Kind::Whole => Value::Whole(Whole(Child(child(0)))),
            Kind::Vec => Value::Vec((0..count).map(|_| Child(child(0))).collect()),
            Kind::List => Value::List((0..count).map(|_| Child(child(0))).collect()),
            Kind::PlainMap => {
                Value::PlainMap((0..count).map(|key| (key.to_string(), Child(child(0)))).collect())
            }
            Kind::Map => Value::Map((0..count).map(|key| (key.to_string(), Child(child(0)))).collect()),
        }
    }

    /// Changes something at any depth of a value of this type.
    pub fn mutate(&self, value: &mut Value, random: &mut Random) {
        let (pick, key) = (random.below(4) as usize, random.below(3).to_string());
        let element = |random: &mut Random| Child(Box::new(self.1[0].value(random, false)));
        match value {
            Value::Counter(counter) if pick > 0 => counter.add(pick as i64 * 2 - 3),
            Value::Set(set) if pick > 0 => {
                if !set.remove(&(pick as u64 - 1)) {
                    set.insert(pick as u64 - 1);
                }
            }
            Value::Text(text) if pick > 0 => text.replace_range(..text.len().min(pick - 1), &key),
            Value::List(list) if pick == 1 => list.insert(random.below(3) as usize, element(random)),
            Value::List(list) if pick == 2 => drop(list.remove(0)),
            Value::Map(map) if pick == 1 => {
                drop(map.remove(&key).or_else(|| map.insert(key, element(random))))
            }
            Value::PlainMap(map) if pick == 1 => {
                drop(map.remove(&key).or_else(|| map.insert(key, element(random))))
            }
            _ => {
                let mut children = value.children();
                match random.below(children.len() as u64 * 2 + 1) as usize {
                    index if index < children.len() * 2 => {
                        let (side, child) = children.swap_remove(index / 2);
                        self.1[side].mutate(child, random);
                    }
                    _ => *value = self.value(random, false),
                }
            }
        }
    }
}

impl Value {
    /// Lists the children, each with the index of its type.
    pub fn children(&mut self) -> Vec<(usize, &mut Self)> {
        fn first(child: &mut A) -> (usize, &mut Value) {
            (0, &mut child.0)
        }
        match self {
            Self::Struct(Newer { a, b }) | Self::Flatten(Flatten { inner: Older { a }, b }) => {
                vec![first(a), (1, &mut b.0)]
            }
            Self::Older(Older { a })
            | Self::Whole(Whole(a))
            | Self::Option(Some(a))
            | Self::External(External::Percent { percent: a, .. })
            | Self::Internal(Internal::Percent { percent: a, .. })
            | Self::Adjacent(Adjacent::Percent { percent: a, .. })
            | Self::Untagged(Untagged::Percent { percent: a, .. }) => vec![first(a)],
            Self::External(External::Cents { cents, .. })
            | Self::Internal(Internal::Cents { cents, .. })
            | Self::Adjacent(Adjacent::Cents { cents, .. })
            | Self::Untagged(Untagged::Cents { cents, .. }) => vec![(1, &mut cents.0)],
            Self::Vec(items) => items.iter_mut().map(first).collect(),
            Self::List(items) => items.iter_mut().map(first).collect(),
            Self::PlainMap(items) => items.values_mut().map(first).collect(),
            Self::Map(items) => items.values_mut().map(first).collect(),
            _ => vec![],
        }
    }

    /// Returns the descendant at a path of child indices, unless the older program lacks it.
    pub fn at(&mut self, path: &[usize]) -> Option<&mut Self> {
        path.iter()
            .try_fold(self, |value, index| value.children().into_iter().nth(*index).map(|(_, child)| child))
    }
}
