//! Finds out what the content of a followed gzip file is, or passes over it without doing so.

use std::io;

use super::Tail;
use crate::cursor::{Jump, Unpacking};
use crate::gzip::{self, Member, Survey};
use crate::identity::{Digest, Mark};
use crate::split::Place;

impl Tail {
    /// Decompresses the file, and notes all of its content as seen.
    pub(crate) fn survey(&mut self) -> io::Result<()> {
        let Survey { content, mut members, damaged } = Survey::of(self.file()?)?;
        let cursor = &mut self.cursor;
        let Some(packed) = &mut cursor.packed else { return Ok(()) };
        let offset_after = |bytes: u64| {
            let next = members.partition_point(|member| member.packed_offset < bytes);
            members.get(next).map_or(content.length(), |member| member.offset)
        };

        if let Unpacking::PassedOver { bytes } = packed.unpacking {
            cursor.place = Place::at(offset_after(bytes));
            cursor.before = Digest::Unknown;
        }
        let gaps = Vec::from_iter(damaged.iter().map(|range| offset_after(range.end)));
        packed.unpacking = Unpacking::Done { damaged };

        // The lines on both sides of a damaged member are not one line.
        let unread = cursor.place.offset + 1..content.length();
        for offset in gaps.into_iter().filter(|offset| unread.contains(offset)) {
            cursor.add_jump(Jump { offset, to: Place::at(offset) });
        }

        cursor.seen = content;
        if members.len() == 1 {
            members.clear();
        }
        self.members = members;
        self.unpacked = None;

        if self.cursor.before == Digest::Unknown {
            let mut content = self.content(Member::default())?;
            self.cursor.before = Mark::at(&mut *content, self.cursor.place.offset)?.before;
        }
        Ok(())
    }

    /// Notes what a glance shows of the content.
    pub(crate) fn glance(&mut self) -> io::Result<()> {
        self.cursor.seen = gzip::glance(self.file()?)?;
        Ok(())
    }

    /// Lets only the members be read that are appended from now on.
    pub(super) fn pass_over_archive(&mut self) -> io::Result<()> {
        self.glance()?;
        self.cursor.regard_as_sent();
        if let Some(packed) = &mut self.cursor.packed {
            packed.unpacking = Unpacking::PassedOver { bytes: packed.bytes.length() };
        }
        Ok(())
    }

    /// The beginnings from which content is unread, and is not known to be that of another file.
    pub(crate) fn open_members(&self) -> Vec<Member> {
        let cursor = &self.cursor;
        if self.members.is_empty() {
            return Vec::from_iter(cursor.is_unread().then(Member::default));
        }

        let is_jumped = |member: &Member| {
            let later = cursor.jumps.partition_point(|jump| jump.offset <= member.offset);
            cursor.jumps[..later].last().is_some_and(|jump| member.offset < jump.to.offset)
        };
        let unread = cursor.place.offset..cursor.seen.length();
        let members = self.members.iter().filter(|member| unread.contains(&member.offset));
        members.filter(|member| !is_jumped(member)).copied().collect()
    }

    /// Whether the file has several members, and one of them ends at this offset of the content.
    pub(crate) fn has_member_ending_at(&self, offset: u64) -> bool {
        let is_last = offset == self.cursor.seen.length() && !self.members.is_empty();
        is_last || self.members.binary_search_by_key(&offset, |member| member.offset).is_ok()
    }
}
