//! Text tables that fit a terminal of 80 columns.
//!
//! Invariant: no line is wider than asked for. One column is flexible: its cells are cut, and `…`
//! marks the cut.

pub(super) use comfy_table::CellAlignment as Align;
use comfy_table::{ColumnConstraint, ContentArrangement, Row, presets};

/// Width of a table, if nothing else is asked for.
pub(super) const WIDTH: usize = 80;
const GAP: u16 = 2;

pub(super) struct Table(comfy_table::Table);

impl Table {
    /// The cells of the column `flexible` are cut if the table is too wide.
    pub(super) fn new(heads: &[(&'static str, Align)], flexible: usize) -> Table {
        assert!(flexible < heads.len(), "the flexible column is one of the table's");
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_header(on_one_line(heads.iter().map(|(head, _)| head)));
        // No cell has this delimiter, so a cell is cut at the edge instead of between words.
        table.set_delimiter('\0').set_truncation_indicator("…");

        for (column, (_, align)) in table.column_iter_mut().zip(heads) {
            column.set_padding((if column.index == 0 { 0 } else { GAP }, 0));
            column.set_cell_alignment(*align);
            if column.index != flexible {
                column.set_constraint(ColumnConstraint::ContentWidth);
            }
        }
        Table(table)
    }

    pub(super) fn row(&mut self, cells: Vec<String>) {
        let columns = self.0.header().map_or(0, Row::cell_count);
        assert_eq!(cells.len(), columns, "a row has a cell per column");
        self.0.add_row(on_one_line(cells));
    }

    /// The lines of the table, the heads first. Cuts the flexible column to make them fit `width`.
    pub(super) fn lines(&self, width: usize) -> Vec<String> {
        let mut table = self.0.clone();
        table.set_width(u16::try_from(width).unwrap_or(u16::MAX));
        table.lines().map(|line| line.trim_end().to_owned()).collect()
    }
}

fn on_one_line(cells: impl Into<Row>) -> Row {
    let mut row = cells.into();
    row.max_height(1);
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str) -> Table {
        let mut table = Table::new(&[("NAME", Align::Left), ("COUNT", Align::Right)], 0);
        table.row(vec![name.to_owned(), "7".to_owned()]);
        table.row(vec!["b".to_owned(), "123456".to_owned()]);
        table
    }

    #[test]
    fn columns_are_as_wide_as_what_stands_in_them() {
        let expected = ["NAME     COUNT", "orders       7", "b       123456"];
        assert_eq!(table("orders").lines(WIDTH), expected);
    }

    #[test]
    fn what_does_not_fit_is_cut_and_the_cut_shows() {
        let lines = table(&"x".repeat(200)).lines(20);
        assert_eq!(lines[1], format!("{}…       7", "x".repeat(11)));
        assert!(lines.iter().all(|line| line.chars().count() <= 20), "{lines:?}");
    }
}
