//! The commands that a shell script runs, each as its words.
//!
//! Knows quotes, line continuations, comments, pipes, lists, redirections, here documents,
//! assignments, keywords and `$(...)`. What only a run could tell, such as the value of a variable,
//! counts as the word `1`.

/// Stands for a value that only a run could tell: it passes for a name, a number, a port and a
/// file.
const UNKNOWN: &str = "1";
/// Words that may stand before a command's own.
const PREFIXES: [&str; 14] = [
    "!", "{", "do", "elif", "else", "env", "exec", "if", "nohup", "sudo", "then", "time", "until",
    "while",
];

/// The commands of `script`, those within `$(...)` before the one that they are in.
pub(super) fn commands(script: &str) -> Vec<Vec<String>> {
    let mut splitter = Splitter { rest: script, ..Splitter::default() };
    while !splitter.rest.is_empty() {
        // A `)` that nothing opened ends a command, too.
        splitter.list();
    }
    splitter.commands
}

#[derive(Default)]
struct Splitter<'a> {
    rest: &'a str,
    commands: Vec<Vec<String>>,
    /// The command at hand: its words, and the one that is being read.
    words: Vec<String>,
    word: Option<String>,
    /// The next word names a redirection's file, or the end of a here document.
    redirection: Option<&'static str>,
    /// Ends of the here documents that begin after this line.
    documents: Vec<String>,
}

impl Splitter<'_> {
    fn next(&mut self) -> Option<char> {
        let mut letters = self.rest.chars();
        let next = letters.next();
        self.rest = letters.as_str();
        next
    }

    fn skip(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Everything up to `end`, which is skipped.
    fn until(&mut self, end: char) -> String {
        let (text, rest) = self.rest.split_once(end).unwrap_or((self.rest, ""));
        self.rest = rest;
        text.to_owned()
    }

    fn push(&mut self, text: &str) {
        self.word.get_or_insert_default().push_str(text);
    }

    /// Commands up to the end, or to the `)` that closes them.
    fn list(&mut self) {
        while let Some(letter) = self.next() {
            match letter {
                '\\' => self.escaped(""),
                '\'' => {
                    let text = self.until('\'');
                    self.push(&text);
                }
                '"' => self.quoted(),
                '$' => self.expansion(),
                '#' if self.word.is_none() => {
                    let end = self.rest.find('\n').unwrap_or(self.rest.len());
                    self.rest = &self.rest[end..];
                }
                ' ' | '\t' => self.end_word(),
                '>' | '<' => self.redirect(letter),
                '&' if self.rest.starts_with('>') => self.end_word(),
                ')' => break,
                '\n' | ';' | '&' | '|' | '(' => self.end_command(),
                other => self.push(other.encode_utf8(&mut [0; 4])),
            }
            if letter == '\n' {
                self.skip_documents();
            }
        }
        self.end_command();
    }

    /// After a backslash, which stays before a letter that is none of `special`, if there are any.
    fn escaped(&mut self, special: &str) {
        match self.next() {
            Some('\n') | None => {}
            Some(letter) => {
                if !special.is_empty() && !special.contains(letter) {
                    self.push("\\");
                }
                self.push(letter.encode_utf8(&mut [0; 4]));
            }
        }
    }

    fn quoted(&mut self) {
        self.push("");
        while let Some(letter) = self.next() {
            match letter {
                '"' => break,
                '\\' => self.escaped("\"\\$`"),
                '$' => self.expansion(),
                other => self.push(other.encode_utf8(&mut [0; 4])),
            }
        }
    }

    /// After a `$`.
    fn expansion(&mut self) {
        if self.skip("(") {
            let outer = (self.words.split_off(0), self.word.take(), self.redirection.take());
            self.list();
            (self.words, self.word, self.redirection) = outer;
        } else if self.skip("{") {
            self.until('}');
        } else {
            let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
            let end = self.rest.find(|letter| !is_name(letter)).unwrap_or(self.rest.len());
            let special = usize::from(self.rest.starts_with(['?', '!', '$', '@', '*', '#']));
            if end + special == 0 {
                return self.push("$");
            }
            self.rest = &self.rest[end.max(special)..];
        }
        self.push(UNKNOWN);
    }

    fn redirect(&mut self, letter: char) {
        // `2>`: the number is no word.
        self.word.take_if(|word| word.bytes().all(|byte| byte.is_ascii_digit()));
        self.end_word();
        let document = letter == '<' && self.rest.starts_with('<') && !self.rest.starts_with("<<");
        self.rest = self.rest.trim_start_matches(['<', '>', '&']);
        self.redirection = Some(if document { "document" } else { "file" });
        if document {
            self.skip("-");
        }
    }

    fn end_word(&mut self) {
        let Some(word) = self.word.take() else { return };
        match self.redirection.take() {
            Some("document") => self.documents.push(word),
            Some(_) => {}
            None => self.words.push(word),
        }
    }

    fn end_command(&mut self) {
        self.end_word();
        self.redirection = None;
        let is_name = |name: &str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
        let assigns = |word: &str| word.split_once('=').is_some_and(|(name, _)| is_name(name));
        let before = |word: &&String| PREFIXES.contains(&word.as_str()) || assigns(word);
        let prefixes = self.words.iter().take_while(before).count();
        let command = self.words.split_off(prefixes);
        self.words.clear();
        if !command.is_empty() {
            self.commands.push(command);
        }
    }

    fn skip_documents(&mut self) {
        for end in std::mem::take(&mut self.documents) {
            while !self.rest.is_empty() && self.until('\n').trim() != end {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(script: &str) -> Vec<String> {
        commands(script).iter().map(|words| words.join("|")).collect()
    }

    #[test]
    fn words_are_split_as_a_shell_does() {
        assert_eq!(split("a 'b  c' \"d \\\" e\" f\\ g"), ["a|b  c|d \" e|f g"]);
        assert_eq!(split("a b \\\n    c # d\n# e\nf#g ''"), ["a|b|c", "f#g|"]);
        assert_eq!(split("a '{\"b\": 1}' \"\\n\""), ["a|{\"b\": 1}|\\n"]);
    }

    #[test]
    fn every_command_of_a_line_is_seen() {
        assert_eq!(split("a | b && c || d; e & f"), ["a", "b", "c", "d", "e", "f"]);
        assert_eq!(split("x=$(a b | c) d \"$(e \"f g\")\" h"), ["a|b", "c", "e|f g", "d|1|h"]);
        assert_eq!(split("until a >/dev/null 2>&1; do b; done"), ["a", "b", "done"]);
        assert_eq!(split("X=1 Y='2 3' a --b=c\n(d &> e; f)"), ["a|--b=c", "d", "f"]);
    }

    #[test]
    fn what_only_a_run_could_tell_is_a_word() {
        assert_eq!(split("a $b \"${c:-d e}\" f$? $ \"$g\"h"), ["a|1|1|f1|$|1h"]);
        assert_eq!(split("a <<'END' >b\nc d\nEND\ne <f <<<g h"), ["a", "e|h"]);
    }
}
