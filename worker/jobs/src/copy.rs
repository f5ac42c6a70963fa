//! Redshift's `CopyCommand`, as far as it says how records become rows.
//!
//! Invariant: the result holds only plain identifiers and values, so none of a caller's SQL reaches
//! a database.

use crate::{Fields, Invalid, unsupported};

/// A table, and how to read records for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// `TABLE` or `SCHEMA.TABLE`, in lowercase.
    pub table: String,
    /// The columns in lowercase, or none for all.
    pub columns: Vec<String>,
    /// The format of the records.
    pub format: Format,
    /// The field that stands for NULL.
    pub null: String,
    /// Whether an empty field is NULL also in a text column.
    pub is_empty_null: bool,
}

/// The format of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// JSON objects, whose keys name the columns.
    Json {
        /// Whether the keys may have capitals.
        ignores_case: bool,
    },
    /// Lines with this delimiter, and with quotes.
    Csv(u8),
    /// Lines with this delimiter.
    Delimited(u8),
}

impl Command {
    /// Reads a `CopyCommand`.
    pub fn new(fields: &Fields<'_>) -> Result<Command, Invalid> {
        let table = fields.at("DataTableName");
        let columns = fields.at("DataTableColumns");
        let rule = "letters, digits and underscores";
        let name = table.required()?.to_ascii_lowercase();
        if !name.splitn(2, '.').all(is_identifier) {
            return Err(table.invalid(format!("must be TABLE or SCHEMA.TABLE, of {rule}")));
        }
        let listed = columns.text()?.into_iter().flat_map(|list| list.split(','));
        let listed: Vec<_> = listed.map(|column| column.trim().to_ascii_lowercase()).collect();
        if !listed.iter().all(|column| is_identifier(column)) {
            return Err(columns.invalid(format!("must be names of {rule}, with commas between")));
        }
        let mut command = Command {
            table: name,
            columns: listed,
            format: Format::Delimited(b'|'),
            null: "\\N".to_owned(),
            is_empty_null: false,
        };
        command.read_options(fields.at("CopyOptions").text()?.unwrap_or_default())?;
        Ok(command)
    }

    fn read_options(&mut self, options: &str) -> Result<(), Invalid> {
        let tokens = tokens(options)?;
        let mut tokens =
            tokens.iter().filter(|it| !matches!(it, Token::Word(word) if word == "AS"));
        let mut delimiter = None;
        let mut is_csv = false;
        let mut json = None;

        while let Some(token) = tokens.next() {
            let (Token::Word(option) | Token::Quoted(option)) = token;
            let mut value = || match tokens.next() {
                Some(Token::Quoted(value)) => Ok(value.as_str()),
                _ => Err(Invalid(format!("The copy option {option} needs a value in quotes."))),
            };
            match option.as_str() {
                "JSON" => match value()?.to_ascii_lowercase().as_str() {
                    "auto" => json = Some(false),
                    "auto ignorecase" => json = Some(true),
                    _ => return unsupported("JSONPaths files: use JSON 'auto'"),
                },
                "DELIMITER" => match value()?.as_bytes() {
                    b"\\t" => delimiter = Some(b'\t'),
                    [byte] => delimiter = Some(*byte),
                    _ => return unsupported("a DELIMITER of more than one ASCII character"),
                },
                "TIMEFORMAT" | "DATEFORMAT" if value()?.eq_ignore_ascii_case("auto") => {}
                "NULL" => value()?.clone_into(&mut self.null),
                "CSV" => is_csv = true,
                "EMPTYASNULL" => self.is_empty_null = true,
                // These concern the files in S3, and Redshift's own bookkeeping.
                "REGION" => drop(value()?),
                "FORMAT" | "GZIP" | "COMPUPDATE" | "STATUPDATE" | "ON" | "OFF" => {}
                _ => return unsupported(format!("this use of {option} in CopyOptions")),
            }
        }

        self.format = match json {
            Some(ignores_case) => Format::Json { ignores_case },
            None if is_csv => Format::Csv(delimiter.unwrap_or(b',')),
            None => Format::Delimited(delimiter.unwrap_or(b'|')),
        };
        Ok(())
    }
}

enum Token {
    /// In capitals.
    Word(String),
    Quoted(String),
}

fn tokens(options: &str) -> Result<Vec<Token>, Invalid> {
    if !options.matches('\'').count().is_multiple_of(2) {
        return Err(Invalid("CopyOptions has a quote that is not closed.".to_owned()));
    }
    let mut tokens = Vec::new();
    for (at, part) in options.trim_end().trim_end_matches(';').split('\'').enumerate() {
        if at % 2 == 1 {
            tokens.push(Token::Quoted(part.to_owned()));
        } else {
            tokens.extend(part.split_whitespace().map(|it| Token::Word(it.to_ascii_uppercase())));
        }
    }
    Ok(tokens)
}

fn is_identifier(name: &str) -> bool {
    (1..=63).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}
