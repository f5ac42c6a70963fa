//! Printing a syntax tree and parsing the text gives the same tree.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::number::Number;
use crate::tests::seeded;

/// Each value, whose placeholder is named after its type.
fn value(kind: &str) -> Arc<Value> {
    Arc::new(match kind {
        "S" => Value::S("BOOL".into()),
        "N" => Value::N(Number::parse("1").unwrap()),
        "L" => Value::L(Vec::new()),
        _ => Value::Set([Value::S("a".into())].into()),
    })
}

fn placeholders() -> Placeholders {
    let values = ["S", "N", "L", "SS"].map(|kind| (format!(":{kind}"), Value::clone(&value(kind))));
    Placeholders::new(Some([("#0".into(), "a.b".into())].into()), Some(values.into())).unwrap()
}

fn path() -> BoxedStrategy<Path> {
    let name = || select(&["a", "b_1", "a.b", "contains", "Order1"][..]).prop_map(Arc::<str>::from);
    let step = prop_oneof![name().prop_map(Step::Name), (0..20_usize).prop_map(Step::Index)];
    (name(), vec(step, 0..3)).prop_map(|(name, steps)| Path { name, steps }).boxed()
}

fn condition() -> impl Strategy<Value = Condition> {
    let text =
        prop_oneof![path().prop_map(Operand::Path), Just(Operand::Value(value("S")))].boxed();
    let any = prop_oneof![text.clone(), path().prop_map(Operand::Size)].boxed();
    let test = prop_oneof![
        (any.clone(), select(&COMPARATORS[..]), any.clone())
            .prop_map(|(a, comparator, b)| Condition::Compare(a, comparator.0, b)),
        [any.clone(), any.clone(), any.clone()].prop_map(|[a, b, c]| Condition::Between(a, b, c)),
        (any.clone(), vec(any.clone(), 1..4)).prop_map(|(a, all)| Condition::In(a, all)),
        path().prop_map(Condition::Exists),
        (path(), text.clone()).prop_map(|(path, kind)| Condition::HasType(path, kind)),
        [text.clone(), text].prop_map(|[a, b]| Condition::BeginsWith(a, b)),
        [any.clone(), any].prop_map(|[a, b]| Condition::Contains(a, b)),
    ];
    test.prop_recursive(4, 16, 3, |inner| {
        prop_oneof![
            inner.clone().prop_map(Condition::negated),
            vec(inner.clone(), 2..4).prop_map(Condition::And),
            vec(inner, 2..4).prop_map(Condition::Or),
        ]
    })
}

fn action() -> impl Strategy<Value = Action> {
    let term = path().prop_map(Term::Path).prop_recursive(3, 8, 2, |inner| {
        let pair = |kind| {
            let term = prop_oneof![inner.clone(), Just(Term::Value(value(kind)))];
            [term.clone(), term].prop_map(Box::new)
        };
        prop_oneof![
            (path(), inner.clone()).prop_map(|(path, term)| Term::IfNotExists(path, term.into())),
            pair("L").prop_map(Term::ListAppend),
            pair("N").prop_map(Term::Plus),
            pair("N").prop_map(Term::Minus),
        ]
    });
    let others = vec![Action::Remove, Action::Add(value("N")), Action::Delete(value("SS"))];
    prop_oneof![term.prop_map(Action::Set), select(others)]
}

fn print_path(path: &Path) -> String {
    let steps = path.steps.iter().map(|step| match step {
        Step::Name(name) => format!(".{}", name.replace("a.b", "#0")),
        Step::Index(index) => format!("[{index}]"),
    });
    path.name.replace("a.b", "#0") + &steps.collect::<String>()
}

fn print_operand(operand: &Operand) -> String {
    match operand {
        Operand::Path(path) => print_path(path),
        Operand::Value(value) => format!(":{}", value.kind()),
        Operand::Size(path) => format!("size({})", print_path(path)),
    }
}

fn join<T>(parts: &[T], separator: &str, print: impl Fn(&T) -> String) -> String {
    parts.iter().map(print).collect::<Vec<_>>().join(separator)
}

/// Prints only the parentheses that the precedence needs. `least` is 0 at the top, 1 within OR and
/// 2 within AND or NOT.
fn print_condition(condition: &Condition, least: u8) -> String {
    let o = print_operand;
    let p = print_path;
    match condition {
        Condition::Or(_) if least > 0 => format!("({})", print_condition(condition, 0)),
        Condition::And(_) if least > 1 => format!("({})", print_condition(condition, 0)),
        Condition::Or(any) => join(any, " or ", |one| print_condition(one, 1)),
        Condition::And(all) => join(all, " AND ", |one| print_condition(one, 2)),
        Condition::Not(inner) => format!("Not {}", print_condition(inner, 2)),
        Condition::Compare(a, comparator, b) => {
            let symbol = COMPARATORS.iter().find(|(own, ..)| own == comparator).unwrap().1;
            format!("{}{symbol}{}", o(a), o(b))
        }
        Condition::Between(a, b, c) => format!("({}) BETWEEN {} AND {}", o(a), o(b), o(c)),
        Condition::In(a, all) => format!("{} IN({})", o(a), join(all, ",", o)),
        Condition::Exists(path) => format!("attribute_exists({})", p(path)),
        Condition::HasType(path, kind) => format!("attribute_type ({}, {})", p(path), o(kind)),
        Condition::BeginsWith(a, b) => format!("begins_with({}, {})", o(a), o(b)),
        Condition::Contains(a, b) => format!("contains({}, {})", o(a), o(b)),
    }
}

fn print_term(term: &Term) -> String {
    match term {
        Term::Path(path) => print_path(path),
        Term::Value(value) => format!(":{}", value.kind()),
        Term::IfNotExists(path, term) => {
            format!("if_not_exists({}, {})", print_path(path), print_term(term))
        }
        Term::ListAppend(terms) => format!("list_append({})", join(&terms[..], ",", print_term)),
        Term::Plus(terms) => format!("({})", join(&terms[..], "+", print_term)),
        Term::Minus(terms) => format!("({})", join(&terms[..], " - ", print_term)),
    }
}

fn print_update(actions: &[(Path, Action)]) -> String {
    let mut sections = BTreeMap::<_, Vec<_>>::new();
    for (path, action) in actions {
        let (section, rest) = match action {
            Action::Set(term) => ("SET", format!("={}", print_term(term))),
            Action::Remove => ("remove", String::new()),
            Action::Add(value) => ("Add", format!(" :{}", value.kind())),
            Action::Delete(value) => ("DELETE", format!(":{}", value.kind())),
        };
        sections.entry(section).or_default().push(print_path(path) + &rest);
    }
    sections.iter().map(|(section, all)| format!("{section} {} ", all.join(", "))).collect()
}

/// Compares all pairs, whereas the parser compares only neighbors.
fn are_disjoint(paths: &[Path]) -> bool {
    let apart = |a: &Path, b: &Path| {
        let fork = a.steps.iter().zip(&b.steps).find(|(a, b)| a != b);
        let is_name = |step: &Step| matches!(step, Step::Name(_));
        a.name != b.name || fork.is_some_and(|(a, b)| is_name(a) == is_name(b))
    };
    paths.iter().enumerate().all(|(at, a)| paths[..at].iter().all(|b| apart(a, b)))
}

proptest! {
    #![proptest_config(seeded(300))]

    #[test]
    fn a_printed_condition_parses_to_its_tree(tree in condition()) {
        let text = print_condition(&tree, 0);
        prop_assert_eq!(placeholders().condition("Condition", &text).unwrap(), tree, "{}", text);
    }

    #[test]
    fn a_printed_update_parses_to_its_tree(actions in btree_map(path(), action(), 1..5)) {
        let paths: Vec<_> = actions.keys().cloned().collect();
        let actions = Vec::from_iter(actions);
        let text = print_update(&actions);
        let expected = are_disjoint(&paths).then_some(Update(actions));
        prop_assert_eq!(placeholders().update(&text).ok(), expected, "{}", text);
    }

    #[test]
    fn a_projection_parses_if_its_paths_are_disjoint(mut paths in vec(path(), 1..6)) {
        let parsed = placeholders().projection(&join(&paths, ", ", print_path)).ok();
        paths.sort();
        prop_assert_eq!(parsed, are_disjoint(&paths).then_some(Projection(paths)));
    }
}
