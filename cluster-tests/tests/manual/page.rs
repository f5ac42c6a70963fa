//! The pages of the manual, and what stands in them: blocks, links, headings, tables.
//!
//! Reads as much Markdown as the pages use. Must not know what a page is about.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tristream_cluster_tests::clusters::binary::workspace_root;

/// A Markdown file.
pub(super) struct Page {
    /// Its path below the workspace root.
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// A fenced block.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Block {
    /// Number of its first line within the page.
    pub(super) line: usize,
    /// The word after the fence, such as `sh`.
    pub(super) language: String,
    /// NAME, where `<!-- run by: NAME -->` stands before it.
    pub(super) runner: Option<String>,
    pub(super) text: String,
}

/// A table, by the names in its head.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) head: Vec<String>,
    pub(super) rows: Vec<Vec<String>>,
}

/// The text of a file below the workspace root.
pub(super) fn read(path: &str) -> String {
    fs::read_to_string(workspace_root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// The pages of the top level and of the tools, and every page below docs/ in the order of their
/// names.
pub(super) fn pages() -> Vec<Page> {
    let root = workspace_root();
    let top = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "tools/README.md"];
    let mut paths = Vec::from(top.map(|name| root.join(name)));
    collect(&root.join("docs"), &mut paths);
    let page = |path: &PathBuf| Page {
        path: path.strip_prefix(&root).unwrap_or(path).to_path_buf(),
        text: fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display())),
    };
    paths.iter().map(page).collect()
}

fn collect(directory: &Path, found: &mut Vec<PathBuf>) {
    let entries =
        fs::read_dir(directory).unwrap_or_else(|e| panic!("{}: {e}", directory.display()));
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|end| end == "md") {
            found.push(path);
        }
    }
}

/// The backticks that open or close a block, with what follows them.
fn fence(line: &str) -> Option<(usize, &str)> {
    let rest = line.trim_start().trim_start_matches('`');
    let ticks = line.trim_start().len() - rest.len();
    (ticks >= 3 && !rest.contains('`')).then_some((ticks, rest.trim()))
}

impl Page {
    /// The fenced blocks, and the numbered lines outside them.
    fn parts(&self) -> (Vec<Block>, Vec<(usize, &str)>) {
        let mut blocks = Vec::new();
        let mut prose = Vec::new();
        let mut runner = None;
        let mut open: Option<(Block, usize, usize)> = None;
        for (number, line) in (1..).zip(self.text.lines()) {
            if let Some((block, ticks, indent)) = &mut open {
                if fence(line).is_some_and(|(closing, rest)| closing >= *ticks && rest.is_empty()) {
                    blocks.extend(open.take().map(|(block, ..)| block));
                } else {
                    // A block in a list is indented as a whole.
                    let blanks = line.len() - line.trim_start().len();
                    block.text.push_str(&line[blanks.min(*indent)..]);
                    block.text.push('\n');
                }
            } else if let Some((ticks, language)) = fence(line) {
                let language = language.to_owned();
                let block =
                    Block { line: number + 1, language, runner: runner.take(), ..Block::default() };
                open = Some((block, ticks, line.len() - line.trim_start().len()));
            } else {
                prose.push((number, line));
                if !line.trim().is_empty() {
                    let marked = line.trim().strip_prefix("<!-- run by: ");
                    runner = marked.and_then(|rest| rest.strip_suffix(" -->")).map(str::to_owned);
                }
            }
        }
        assert!(open.is_none(), "{}: a block has no end", self.path.display());
        (blocks, prose)
    }

    pub(super) fn blocks(&self) -> Vec<Block> {
        self.parts().0
    }

    /// Targets of links, with the numbers of their lines.
    pub(super) fn links(&self) -> Vec<(usize, String)> {
        let mut links = Vec::new();
        for (number, line) in self.parts().1 {
            let text = outside_code(line);
            let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            let named = text.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
            for target in inline.chain(named.map(|(_, target)| target)) {
                // A title may follow the target.
                let target = target.split_whitespace().next().unwrap_or_default();
                links.push((number, target.to_owned()));
            }
        }
        links
    }

    /// What stands between backticks, with the numbers of the lines.
    pub(super) fn code_spans(&self) -> Vec<(usize, String)> {
        let prose = self.parts().1.into_iter();
        let spans = |(number, line): (usize, &str)| {
            let spans: Vec<_> = line.split('`').skip(1).step_by(2).map(str::to_owned).collect();
            spans.into_iter().map(move |span| (number, span))
        };
        prose.flat_map(spans).collect()
    }

    /// What may stand after a `#` to lead to a heading, as GitHub makes it.
    pub(super) fn anchors(&self) -> BTreeSet<String> {
        let mut anchors = BTreeSet::new();
        for (_, line) in self.parts().1 {
            let title = line.trim_start_matches('#');
            let level = line.len() - title.len();
            if !(1..=6).contains(&level) || !title.starts_with(' ') {
                continue;
            }
            let kept = |letter: &char| letter.is_alphanumeric() || " -_".contains(*letter);
            let anchor: String = title.trim().to_lowercase().chars().filter(kept).collect();
            let anchor = anchor.replace(' ', "-");
            let mut again = (1..).map(|n| format!("{anchor}-{n}"));
            let taken = anchors.contains(&anchor);
            let free = if taken { again.find(|next| !anchors.contains(next)) } else { None };
            anchors.insert(free.unwrap_or(anchor));
        }
        anchors
    }

    pub(super) fn tables(&self) -> Vec<Table> {
        let mut tables: Vec<Table> = Vec::new();
        let mut inside = false;
        for (_, line) in self.parts().1 {
            let Some(cells) = cells(line) else {
                inside = false;
                continue;
            };
            match tables.last_mut().filter(|_| inside) {
                None => tables.push(Table { head: cells, rows: Vec::new() }),
                Some(_) if cells.iter().all(|cell| cell.starts_with("---")) => {}
                Some(table) => table.rows.push(cells),
            }
            inside = true;
        }
        tables
    }
}

/// The line with its code spans emptied.
fn outside_code(line: &str) -> String {
    line.split('`').step_by(2).collect::<Vec<_>>().join("``")
}

/// The cells of a table's line. `\|` is a bar within a cell.
fn cells(line: &str) -> Option<Vec<String>> {
    let inner = line.trim().strip_prefix('|')?.strip_suffix('|')?.replace("\\|", "\u{1}");
    Some(inner.split('|').map(|cell| cell.trim().replace('\u{1}', "|")).collect())
}

impl Table {
    /// The rows' cells below these names; none if the table has other columns.
    pub(super) fn columns<const N: usize>(&self, names: [&str; N]) -> Option<Vec<[&str; N]>> {
        let mut places = [0; N];
        for (place, name) in places.iter_mut().zip(names) {
            *place = self.head.iter().position(|head| head == name)?;
        }
        let rows = self.rows.iter();
        Some(rows.map(|row| places.map(|at| row.get(at).map_or("", String::as_str))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(text: &str) -> Page {
        Page { path: "docs/sample.md".into(), text: text.to_owned() }
    }

    #[test]
    fn blocks_are_found_with_their_runners() {
        let text = "# A\n\n```sh\none\ntwo\n```\n\n<!-- run by: walk -->\n\n```sh\nthree\n```\ntext\n\
                    - a list\n\n  ```json\n  {\n    }\n  ```\n````md\n```\n````\n";
        let found = page(text).blocks();
        let found: Vec<_> = found
            .iter()
            .map(|b| (b.line, b.language.as_str(), b.runner.as_deref(), b.text.as_str()))
            .collect();
        assert_eq!(
            found,
            [
                (4, "sh", None, "one\ntwo\n"),
                (11, "sh", Some("walk"), "three\n"),
                (17, "json", None, "{\n  }\n"),
                (21, "md", None, "```\n"),
            ]
        );
    }

    #[test]
    fn links_headings_and_code_are_found() {
        let page = page(
            "# `a b`: c_d\n## Twice\n## Twice\n[x](y.md#z) and [w](v \"title\"), `[n](o)`\n\
             ```\n# no heading\n[n](o)\n```\n[name]: other.md\n",
        );
        assert_eq!(
            page.links(),
            [(4, "y.md#z".to_owned()), (4, "v".to_owned()), (9, "other.md".to_owned())]
        );
        let anchors: Vec<String> = page.anchors().into_iter().collect();
        assert_eq!(anchors, ["a-b-c_d", "twice", "twice-1"]);
        assert_eq!(page.code_spans(), [(1, "a b".to_owned()), (4, "[n](o)".to_owned())]);
    }

    #[test]
    fn tables_are_read_by_their_heads() {
        let page = page("| a | b |\n|---|---|\n| `x\\|y` | |\n| 1 | 2 |\n\n| c |\n|---|\n");
        let tables = page.tables();
        assert_eq!(tables.len(), 2);
        assert_eq!(tables[0].columns(["b", "a"]), Some(vec![["", "`x|y`"], ["2", "1"]]));
        assert_eq!(tables[0].columns(["c"]), None);
    }
}
