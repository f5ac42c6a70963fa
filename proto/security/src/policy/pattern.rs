//! Wildcards in strings and ARNs. Matching a text does not allocate, and its time is polynomial in
//! the lengths.
//!
//! The errors complete the sentence "the value V of E ...".

/// A string in which `*` matches any characters and `?` matches one.
#[derive(Clone, Debug)]
pub(super) struct Pattern(Vec<Token<Option<char>>>);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Token<T> {
    /// Matches one item. In a [`Pattern`], `None` matches any character.
    One(T),
    /// Matches any number of items.
    Many,
}

/// The ARNs that a job can give its objects: texts, each followed by any number of characters from
/// a set. A set that begins with `^` has all characters except the listed ones. The first text
/// includes the bucket.
pub type Shape = Vec<(String, &'static str)>;

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Pattern, String> {
        Pattern::tokenize(text, true)
    }

    /// A pattern in which `*` and `?` are ordinary characters.
    pub(super) fn literal(text: &str) -> Result<Pattern, String> {
        Pattern::tokenize(text, false)
    }

    fn tokenize(text: &str, has_wildcards: bool) -> Result<Pattern, String> {
        let mut tokens = Vec::new();
        let mut rest = text.chars();
        while let Some(next) = rest.next() {
            tokens.push(match next {
                '*' if has_wildcards => Token::Many,
                '?' if has_wildcards => Token::One(None),
                '$' if rest.as_str().starts_with('{') => match (rest.nth(1), rest.next()) {
                    (escaped @ Some('*' | '?' | '$'), Some('}')) => Token::One(escaped),
                    _ => return Err("has a policy variable, which is not supported".to_owned()),
                },
                _ => Token::One(Some(next)),
            });
        }
        Ok(Pattern(tokens))
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        glob(&self.0, text.chars(), |wanted, found| wanted.is_none_or(|it| it == found))
    }

    /// Whether it matches any text of this shape.
    pub(super) fn overlaps(&self, shape: &Shape) -> bool {
        // The positions in the pattern that some text can have reached.
        let mut reached = vec![false; self.0.len() + 1];
        reached[0] = true;
        let repeat = |reached: &mut [bool], set: &str| {
            for (at, token) in self.0.iter().enumerate() {
                reached[at + 1] |= reached[at]
                    && match *token {
                        Token::Many => true,
                        Token::One(None) => !set.is_empty(),
                        Token::One(Some(c)) => {
                            set.trim_start_matches('^').contains(c) != set.starts_with('^')
                        }
                    };
            }
        };
        for (text, set) in shape {
            for c in text.chars() {
                repeat(&mut reached, "");
                reached[self.0.len()] = false;
                for (at, token) in self.0.iter().enumerate().rev() {
                    if let Token::One(wanted) = token {
                        reached[at + 1] |= reached[at] && wanted.is_none_or(|it| it == c);
                        reached[at] = false;
                    }
                }
            }
            repeat(&mut reached, set);
        }
        reached[self.0.len()]
    }

    pub(super) fn matches_ignoring_case(&self, text: &str) -> bool {
        glob(&self.0, text.chars(), |wanted, found| {
            wanted.is_none_or(|it| is_same_letter(it, found))
        })
    }
}

fn is_same_letter(a: char, b: char) -> bool {
    if a.is_ascii() && b.is_ascii() {
        a.eq_ignore_ascii_case(&b)
    } else {
        a.to_lowercase().eq(b.to_lowercase())
    }
}

/// The text of a pattern that matches only `text`.
pub(super) fn escape(text: &str) -> String {
    let escape = |it| if "*?$".contains(it) { format!("${{{it}}}") } else { String::from(it) };
    text.chars().map(escape).collect()
}

/// `*`, or an ARN with wildcards. The partition is ignored.
///
/// The service, the region and the account each match only their own segment. In the rest, a `*`
/// that ends a segment also matches across colons, as in IAM.
#[derive(Clone, Debug)]
pub(super) struct ArnPattern(Vec<Token<Pattern>>);

impl ArnPattern {
    pub(super) fn parse(text: &str) -> Result<ArnPattern, String> {
        if text == "*" {
            return Ok(ArnPattern(vec![Token::Many]));
        }
        let pattern = Pattern::parse(text)?;
        let segments: Vec<_> = pattern.0.split(|it| *it == Token::One(Some(':'))).collect();
        let is_complete = segments.len() >= 6 || text.ends_with('*');
        let account = text.split(':').nth(4).unwrap_or_default();
        let is_account = account == "aws" || account.chars().all(|it| "0123456789*?".contains(it));
        if !(text.starts_with("arn:") && is_complete && is_account) {
            return Err("must be * or arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE".to_owned());
        }
        let mut tokens = Vec::new();
        for (index, segment) in segments.iter().enumerate() {
            let own = if index == 1 { &[Token::Many] } else { *segment };
            tokens.push(Token::One(Pattern(own.to_vec())));
            if segment.ends_with(&[Token::Many]) && (index >= 5 || index + 1 == segments.len()) {
                tokens.push(Token::Many);
            }
        }
        Ok(ArnPattern(tokens))
    }

    /// Whether it matches any ARN of this shape.
    pub(super) fn overlaps(&self, shape: &Shape) -> bool {
        let start = shape.first().map_or("", |it| it.0.as_str());
        let Some((head, rest @ [Token::One(_), ..])) = self.0.split_at_checked(5) else {
            return self.matches(start);
        };
        let fields = start.split(':').take(5);
        let text = Vec::from_iter(fields.clone()).join(":");
        let mut tokens = Vec::from_iter(text.chars().map(|c| Token::One(Some(c))));
        for token in rest {
            if let Token::One(segment) = token {
                tokens.push(Token::One(Some(':')));
                tokens.extend(&segment.0);
            }
        }
        glob(head, fields, |pattern, field| pattern.matches(field))
            && Pattern(tokens).overlaps(shape)
    }

    pub(super) fn matches(&self, arn: &str) -> bool {
        glob(&self.0, arn.split(':'), |pattern, segment| pattern.matches(segment))
    }
}

/// Matches a sequence of items. After a mismatch, only the latest [`Token::Many`] needs to take
/// another item.
fn glob<T, I: Iterator + Clone>(
    mut tokens: &[Token<T>],
    mut items: I,
    fits: impl Fn(&T, I::Item) -> bool,
) -> bool {
    let mut retry = None;
    loop {
        match tokens {
            [Token::Many] => return true,
            [Token::Many, rest @ ..] => {
                retry = Some((rest, items.clone()));
                tokens = rest;
            }
            [Token::One(one), rest @ ..] if items.next().is_some_and(|item| fits(one, item)) => {
                tokens = rest
            }
            [] if items.next().is_none() => return true,
            _ => {
                let Some((rest, start)) = &mut retry else { return false };
                if start.next().is_none() {
                    return false;
                }
                tokens = *rest;
                items = start.clone();
            }
        }
    }
}
