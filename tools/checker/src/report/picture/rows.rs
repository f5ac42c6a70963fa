//! Draws one key's records in three rows, and joins each record with itself in the next row.

use super::{LETTER, Picture, RIGHT};
use crate::recording::trial::{CELLS_MAX, Rows};
use crate::report::wording::{cut, shard};

const NAMES: [&str; 3] = ["intended", "stored", "processed"];
const LEFT: f64 = 90.0;
const HEIGHT: f64 = 22.0;
/// From the top of a row to that of the next.
const PITCH: f64 = 62.0;

impl Picture<'_> {
    pub(super) fn rows(&mut self, Rows { title, key, rows, lost }: &Rows) {
        self.text("title", 14.0, 14.0, &format!("{title} (key {:?})", cut(key, 24)));
        self.y += 42.0;
        let longest = rows.iter().flatten().map(Vec::len).fold(CELLS_MAX / 2, usize::max);
        let step = (RIGHT - LEFT) / longest as f64;
        let left = |place: usize| LEFT + place as f64 * step;
        let width = step - 6.0;
        let find =
            |row: usize, number| rows[row].iter().flatten().position(|it| it.number == number);
        for (row, cells) in rows.iter().enumerate() {
            self.text("", 14.0, 15.0, NAMES[row]);
            if cells.is_none() {
                self.text("soft", LEFT, 15.0, "not recorded");
            }
            let cells = cells.as_deref().unwrap_or_default();
            let mut furthest = None;
            for (place, cell) in cells.iter().enumerate() {
                let x = left(place) + width / 2.0;
                let y = self.y;
                let source = row.checked_sub(1).and_then(|above| find(above, cell.number));
                let is_late = source.is_some() && source <= furthest;
                furthest = furthest.max(source);
                if let Some(source) = source {
                    let from = left(source) + width / 2.0;
                    let top = y - PITCH + HEIGHT;
                    let class = if is_late { "link late" } else { "link" };
                    let path = format!("M{from:.1} {top}L{x:.1} {y}");
                    self.marks.push(format!(r#"<path class="{class}" d="{path}"/>"#));
                }
                let has_next = rows.get(row + 1).is_some_and(Option::is_some);
                let ends = has_next && find(row + 1, cell.number).is_none();
                let class = if is_late || ends { "bad middle" } else { "middle" };
                self.rect("well", left(place), 0.0, width, HEIGHT);
                self.text(class, x, 15.0, &last_digits(cell.number, (width / LETTER) as usize));
                if ends {
                    let word = if lost.contains(&cell.number) { "× lost" } else { "×" };
                    self.text(class, x, HEIGHT + 14.0, word);
                }
            }
            let mut place = 0;
            for alike in cells.chunk_by(|one, other| one.owner == other.owner) {
                let owner = &alike[0].owner;
                let room = alike.len() as f64 * step - 6.0;
                let name = if row == 1 { shard(owner) } else { owner.clone() };
                self.rect("soft", left(place), 0.0, room, 1.0);
                self.text("soft halo", left(place), -4.0, &cut(&name, (room / LETTER) as usize));
                place += alike.len();
            }
            self.y += PITCH;
        }
        self.y -= HEIGHT;
    }
}

fn last_digits(number: u64, most: usize) -> String {
    let digits = number.to_string();
    if digits.len() <= most { digits } else { format!("…{}", &digits[digits.len() + 1 - most..]) }
}
