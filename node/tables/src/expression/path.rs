//! Document paths, and the parts of an item that a set of paths selects.

use std::fmt;
use std::sync::Arc;

use crate::value::{Item, Value};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Name(Arc<str>),
    Index(usize),
}

/// The name of an attribute, and the steps into its value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Path {
    pub name: Arc<str>,
    pub steps: Vec<Step>,
}

impl Step {
    fn get<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        match (self, value) {
            (Step::Name(name), Value::M(map)) => map.get(&**name),
            (Step::Index(index), Value::L(list)) => list.get(*index),
            _ => None,
        }
    }
}

impl Path {
    pub(super) fn attribute(name: &str) -> Path {
        Path { name: name.into(), steps: Vec::new() }
    }

    pub(super) fn get<'a>(&self, item: &'a Item) -> Option<&'a Value> {
        self.steps.iter().try_fold(item.get(&*self.name)?, |value, step| step.get(value))
    }

    /// Refuses ascending paths of which one contains another, or which take one value for both a
    /// map and a list.
    pub(super) fn check_disjoint<'a>(
        paths: impl Iterator<Item = &'a Path> + Clone,
    ) -> Result<(), String> {
        for (one, two) in paths.clone().zip(paths.skip(1)).filter(|(a, b)| a.name == b.name) {
            let problem = match one.steps.iter().zip(&two.steps).find(|(a, b)| a != b) {
                None => "overlap",
                Some((Step::Name(_), Step::Index(_))) => "conflict",
                Some(_) => continue,
            };
            return Err(format!(
                "Two document paths {problem} with each other; must remove or rewrite one of \
                 these paths; path one: {one}, path two: {two}"
            ));
        }
        Ok(())
    }
}

/// Writes a path as DynamoDB's messages do: `[a, b, [0]]`.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}", self.name)?;
        for step in &self.steps {
            match step {
                Step::Name(name) => write!(f, ", {name}")?,
                Step::Index(index) => write!(f, ", [{index}]")?,
            }
        }
        f.write_str("]")
    }
}

/// Ascending, disjoint paths.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Projection(pub(super) Vec<Path>);

impl Projection {
    pub(super) fn new(mut paths: Vec<Path>) -> Result<Projection, String> {
        paths.sort();
        Path::check_disjoint(paths.iter())?;
        Ok(Projection(paths))
    }

    /// The selected parts of an item. The selected elements of a list move together.
    pub(crate) fn apply(&self, item: &Item) -> Item {
        let attribute = |paths: &[Path]| {
            let (name, value) = item.get_key_value(&*paths[0].name)?;
            Some((name.clone(), select(value, paths, 0)?))
        };
        self.0.chunk_by(|a, b| a.name == b.name).filter_map(attribute).collect()
    }
}

/// Selects from the value that all `paths` reach after `depth` steps.
fn select(value: &Value, paths: &[Path], depth: usize) -> Option<Value> {
    if paths[0].steps.len() == depth {
        return Some(value.clone());
    }
    let mut map = Item::new();
    let mut list = Vec::new();
    for paths in paths.chunk_by(|a, b| a.steps[depth] == b.steps[depth]) {
        let step = &paths[0].steps[depth];
        let selected = step.get(value).and_then(|value| select(value, paths, depth + 1));
        match step {
            Step::Name(name) => map.extend(selected.map(|value| (name.to_string(), value))),
            Step::Index(_) => list.extend(selected),
        }
    }
    match (map.is_empty(), list.is_empty()) {
        (true, true) => None,
        (true, false) => Some(Value::L(list)),
        (false, _) => Some(Value::M(map)),
    }
}
