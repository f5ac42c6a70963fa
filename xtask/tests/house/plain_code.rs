//! Refuses two habits that make code hard to read: several bindings in one `let`, and comments that
//! are wider than code.

use syn::visit_mut::{self, VisitMut};
use syn::{Expr, Local, Pat};

use super::sources;

const COLUMNS_MAX: usize = 100;

/// The patterns of statements such as `let (a, b) = (x, y)`.
fn tuple_bindings(text: &str) -> Vec<String> {
    struct Found(Vec<String>);

    impl VisitMut for Found {
        fn visit_local_mut(&mut self, local: &mut Local) {
            let pattern = match &local.pat {
                Pat::Type(typed) => &*typed.pat,
                pattern => pattern,
            };
            // With `else`, the tuple matches several values at once, which is fine.
            let value = local.init.as_ref().filter(|init| init.diverge.is_none());
            let has_tuple_value = value.is_some_and(|init| matches!(*init.expr, Expr::Tuple(_)));

            if matches!(pattern, Pat::Tuple(_)) && has_tuple_value {
                self.0.push(quote::quote!(#pattern).to_string());
            }
            visit_mut::visit_local_mut(self, local);
        }
    }

    let mut found = Found(Vec::new());
    found.visit_file_mut(&mut syn::parse_file(text).expect("it is Rust"));
    found.0
}

/// The numbers of the comment lines that are too long and could be wrapped. Tables, diagrams, code
/// and addresses cannot.
fn long_comments(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut is_in_fence = false;

    for (index, line) in text.lines().enumerate() {
        let Some(comment) = line.trim_start().strip_prefix("//") else { continue };
        let comment = comment.trim_start_matches(['/', '!', ' ']);
        if comment.starts_with("```") {
            is_in_fence = !is_in_fence;
        }

        let can_be_wrapped = !is_in_fence && !comment.starts_with('|') && !comment.contains("://");
        if can_be_wrapped && line.chars().count() > COLUMNS_MAX {
            found.push(index + 1);
        }
    }
    found
}

#[test]
fn each_let_binds_one_value() {
    let mut wrong = Vec::new();
    for file in sources("rs").iter().filter(|file| file.text.contains("let (")) {
        for pattern in tuple_bindings(&file.text) {
            wrong.push(format!("{}: write one `let` for each of {pattern}", file.path));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn comments_are_no_wider_than_code() {
    let mut wrong = Vec::new();
    for file in sources("rs") {
        for line in long_comments(&file.text) {
            wrong.push(format!("{}:{line}: wrap this at {COLUMNS_MAX} columns", file.path));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn only_a_tuple_that_is_taken_apart_at_once_is_refused() {
    let count = |body: &str| tuple_bindings(&format!("fn f() {{ {body} }}")).len();

    assert_eq!(count("let (a, mut b) = (1, 2);"), 1);
    assert_eq!(count("g(|| { let (a, b): (u8, u8) = (1, 2); });"), 1);
    assert_eq!(count("let (a, b) = g(); let pair = (a, b);"), 0);
    assert_eq!(count("let (Some(a), Some(b)) = (x, y) else { return };"), 0);
}

#[test]
fn only_prose_counts_as_a_long_comment() {
    let words = "word ".repeat(20);
    let lines = [
        format!("    // {words}"),
        format!("//! | {words} |"),
        "/// ```text".to_owned(),
        format!("/// {words}"),
        "/// ```".to_owned(),
        format!("/// {words}"),
        format!("// {}", "é".repeat(97)),
    ];
    assert_eq!(long_comments(&lines.join("\n")), [1, 6]);
}
