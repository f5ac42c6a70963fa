//! A comparison as one HTML file.
//!
//! Invariants: the file loads nothing and has no script; what a recording says is escaped.

use super::{Comparison, Row, Section};
use crate::report::page::{OPENING, STYLE, escaped};

const HEAD: &str = include_str!("head.html");

impl Comparison {
    /// The page.
    pub fn html(&self) -> String {
        let head = HEAD.replace("{style}", STYLE);
        let axis = &self.axis;
        let settings = table(&self.settings);
        let verdicts = table(&self.verdicts);
        let costs = String::from_iter(self.costs.iter().map(table));
        let footnotes = String::from_iter(self.footnotes.iter().map(|it| format!("<p>{it}</p>")));
        format!(
            "{OPENING}{head}<main>{axis}<div id=\"facts\">{settings}{verdicts}</div>\n\
             <div id=\"figures\">{costs}<footer class=\"soft\">{footnotes}</footer></div></main>\n"
        )
    }
}

fn table(Section { title, rows }: &Section) -> String {
    let rows = String::from_iter(rows.iter().map(row));
    format!("<table><thead><tr><th>{title}<th>A<th>B<tbody>\n{rows}</table>\n")
}

fn row(row: &Row) -> String {
    let class = if row.differs() { "differs" } else { "same" };
    let mut html = format!("<tr class=\"{class}\"><th scope=\"row\">{}", row.title);

    let greatest = row.cells.iter().filter_map(|cell| cell.number).fold(1.0, f64::max);
    let is_comparable = row.cells.iter().all(|cell| cell.number.is_some());
    for (cell, is_broken) in row.cells.iter().zip(row.are_broken) {
        html += if is_broken { "<td class=\"broken\">" } else { "<td>" };
        html += &format!("<bdi>{}</bdi>", unbroken(&cell.text));
        if is_comparable && let Some(number) = cell.number {
            html += &format!("<i style=\"width: {:.0}%\"></i>", number / greatest * 100.0);
        }
    }
    html + "\n"
}

/// Escapes a text, and keeps the browser from breaking a word such as `az-b` or `--seed` at a dash.
fn unbroken(text: &str) -> String {
    let word = |word: &str| {
        if word.contains('-') { format!("<span>{}</span>", escaped(word)) } else { escaped(word) }
    };
    Vec::from_iter(text.split(' ').map(word)).join(" ")
}
