//! Parses expressions by recursive descent. Keywords are case-insensitive, and function names are
//! not.
//!
//! ```text
//!  condition   = conjunction {OR conjunction}          conjunction = test {AND test}
//!  test        = NOT test | "(" condition ")" | function "(" operand ["," operand] ")"
//!              | operand (comparator operand | BETWEEN operand AND operand | IN "(" operand {"," operand} ")")
//!  operand     = path | :value | size "(" path ")" | "(" operand ")"
//!  update      = {SET path "=" sum {"," ...} | REMOVE path {"," ...} | (ADD | DELETE) path :value {"," ...}}
//!  sum         = term [("+" | "-") term]
//!  term        = path | :value | if_not_exists "(" path "," term ")" | list_append "(" term "," term ")" | "(" sum ")"
//!  projection  = path {"," path}                       path = name {"." name | "[" digits "]"}
//! ```

use std::sync::Arc;

use super::placeholders::is_word;
use super::reserved::is_reserved;
use super::{
    Action, CHOICES_MAX, COMPARATORS, Comparator, Condition, OPERATORS_MAX, Operand, Path,
    Placeholders, Projection, Step, Term, Update,
};
use crate::error::{Error, Result};
use crate::value::{DEPTH_MAX, Value};

const EXPRESSION_BYTES_MAX: usize = 4096;
/// The most levels of parentheses, functions and `NOT`. It bounds the stack of the parser and of
/// the evaluation.
const NESTING_MAX: usize = 100;

const TESTS: [&str; 5] =
    ["attribute_exists", "attribute_not_exists", "attribute_type", "begins_with", "contains"];
const OTHER_FUNCTIONS: [&str; 3] = ["size", "if_not_exists", "list_append"];
const KEYWORDS: [&str; 8] = ["AND", "OR", "NOT", "BETWEEN", "IN", "SET", "ADD", "DELETE"];
const KINDS: [&str; 10] = ["B", "NULL", "SS", "BOOL", "L", "BS", "N", "NS", "S", "M"];
const SCALARS: &[&str] = &["S", "N", "B"];

/// The error is the part of DynamoDB's message after the parameter's name.
type Parsed<T> = Result<T, String>;

impl Placeholders {
    /// Parses the condition, filter or key condition in this parameter.
    pub(crate) fn condition(&mut self, parameter: &str, text: &str) -> Result<Condition> {
        self.parse(parameter, text, |parser| parser.condition())
    }

    pub(crate) fn update(&mut self, text: &str) -> Result<Update> {
        self.parse("UpdateExpression", text, |parser| parser.update())
    }

    pub(crate) fn projection(&mut self, text: &str) -> Result<Projection> {
        self.parse("ProjectionExpression", text, |p| Projection::new(p.list(",", Parser::path)?))
    }

    fn parse<T>(
        &mut self,
        parameter: &str,
        text: &str,
        rule: impl FnOnce(&mut Parser<'_>) -> Parsed<T>,
    ) -> Result<T> {
        let parsed = Parser::new(text, self).and_then(|mut parser| {
            let tree = rule(&mut parser)?;
            if parser.peek(0).is_empty() { Ok(tree) } else { Err(parser.syntax_error()) }
        });
        parsed.map_err(|problem| Error::invalid(format!("Invalid {parameter}: {problem}")))
    }
}

struct Parser<'a> {
    text: &'a str,
    /// Each token with its offset in the text.
    tokens: Vec<(usize, &'a str)>,
    next: usize,
    nesting: usize,
    operators: usize,
    placeholders: &'a mut Placeholders,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, placeholders: &'a mut Placeholders) -> Parsed<Parser<'a>> {
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(format!(
                "Expression size has exceeded the maximum allowed size; expression size: {}",
                text.len()
            ));
        }
        let mut tokens = Vec::new();
        let mut rest = text.trim_ascii_start();
        while let Some(first) = rest.chars().next() {
            let length = if is_word(first) || first == '#' || first == ':' {
                rest[1..].find(|letter| !is_word(letter)).map_or(rest.len(), |end| end + 1)
            } else if ["<>", "<=", ">="].iter().any(|symbol| rest.starts_with(symbol)) {
                2
            } else {
                first.len_utf8()
            };
            tokens.push((text.len() - rest.len(), &rest[..length]));
            rest = rest[length..].trim_ascii_start();
        }
        if tokens.is_empty() {
            return Err("The expression can not be empty;".into());
        }
        Ok(Parser { text, tokens, next: 0, nesting: 0, operators: 0, placeholders })
    }

    fn condition(&mut self) -> Parsed<Condition> {
        let join = |mut parts: Vec<Condition>, many: fn(Vec<Condition>) -> Condition| {
            if parts.len() == 1 { parts.remove(0) } else { many(parts) }
        };
        let conjunction = |p: &mut Self| Ok(join(p.list("AND", Parser::test)?, Condition::And));
        Ok(join(self.list("OR", conjunction)?, Condition::Or))
    }

    fn test(&mut self) -> Parsed<Condition> {
        if self.eat("NOT") {
            return Ok(self.nested(Parser::test)?.negated());
        }
        if self.peek(0) == "(" && !self.encloses_operand() {
            return self.parenthesized(Parser::condition);
        }
        self.count_operator()?;
        if self.peek(1) == "(" && TESTS.contains(&self.peek(0)) {
            self.function_test()
        } else {
            self.comparison()
        }
    }

    fn comparison(&mut self) -> Parsed<Condition> {
        let own = self.operand()?;
        if self.eat("BETWEEN") {
            let low = self.operand()?;
            self.expect("AND")?;
            let high = self.operand()?;
            check_operands("BETWEEN", &[&own, &low, &high], SCALARS)?;
            return Condition::between(own, low, high);
        }
        if self.eat("IN") {
            let choices = self.arguments(Parser::operand)?;
            if choices.len() > CHOICES_MAX {
                return Err(format!(
                    "The IN operator is provided with too many operands; number of operands: {}",
                    choices.len()
                ));
            }
            return Ok(Condition::In(own, choices));
        }
        let found = COMPARATORS.into_iter().find(|(_, symbol, _)| self.eat(symbol));
        let (comparator, symbol, _) = found.ok_or_else(|| self.syntax_error())?;
        let other = self.operand()?;
        if !matches!(comparator, Comparator::Equal | Comparator::NotEqual) {
            check_operands(symbol, &[&own, &other], SCALARS)?;
        }
        Ok(Condition::Compare(own, comparator, other))
    }

    fn function_test(&mut self) -> Parsed<Condition> {
        let name = self.advance();
        let operands = self.arguments(Parser::operand)?;
        if name.ends_with("exists") {
            let [Operand::Path(path)] = exactly(name, operands)? else { return Err(no_path(name)) };
            let exists = Condition::Exists(path);
            return Ok(if name == "attribute_exists" { exists } else { exists.negated() });
        }
        let [first, second] = exactly(name, operands)?;
        match (name, first) {
            ("contains", first) => Ok(Condition::Contains(first, second)),
            ("begins_with", first) => {
                check_operands(name, &[&first, &second], &["S", "B"])?;
                Ok(Condition::BeginsWith(first, second))
            }
            (_, Operand::Path(path)) => {
                check_operands(name, &[&second], &["S"])?;
                if let Operand::Value(value) = &second
                    && let Value::S(kind) = &**value
                    && !KINDS.contains(&kind.as_str())
                {
                    return Err(format!(
                        "Invalid attribute type name found; type: {kind}, valid types: {{{}}}",
                        KINDS.join(",")
                    ));
                }
                Ok(Condition::HasType(path, second))
            }
            _ => Err(no_path(name)),
        }
    }

    fn operand(&mut self) -> Parsed<Operand> {
        match (self.peek(0), self.peek(1)) {
            ("(", _) => self.parenthesized(Parser::operand),
            ("size", "(") => {
                let name = self.advance();
                match exactly(name, self.arguments(Parser::operand)?)? {
                    [Operand::Path(path)] => Ok(Operand::Size(path)),
                    _ => Err(no_path(name)),
                }
            }
            (name, "(") if is_name(name) => Err(misplaced_function(name)),
            (token, _) if token.starts_with(':') => self.value().map(Operand::Value),
            _ => self.path().map(Operand::Path),
        }
    }

    fn update(&mut self) -> Parsed<Update> {
        let mut actions = Vec::new();
        let mut seen = Vec::new();
        while let Some(section) =
            ["SET", "REMOVE", "ADD", "DELETE"].into_iter().find(|section| self.eat(section))
        {
            if seen.contains(&section) {
                return Err(format!(
                    "The \"{section}\" section can only be used once in an update expression;"
                ));
            }
            seen.push(section);
            actions.extend(self.list(",", |p| Ok((p.path()?, p.action(section)?)))?);
        }
        Update::new(actions)
    }

    fn action(&mut self, section: &str) -> Parsed<Action> {
        match section {
            "SET" => self.expect("=").and_then(|()| self.sum()).map(Action::Set),
            "REMOVE" => Ok(Action::Remove),
            _ => {
                let value = self.value()?;
                match (section, &*value) {
                    ("ADD", Value::N(_) | Value::Set(_)) => Ok(Action::Add(value)),
                    ("DELETE", Value::Set(_)) => Ok(Action::Delete(value)),
                    _ => Err(wrong_type(section, value.kind())),
                }
            }
        }
    }

    fn sum(&mut self) -> Parsed<Term> {
        let first = self.term()?;
        let Some(sign) = ["+", "-"].into_iter().find(|sign| self.eat(sign)) else {
            return Ok(first);
        };
        self.count_operator()?;
        let terms = checked_terms(sign, [first, self.term()?], "N")?;
        Ok(if sign == "+" { Term::Plus(terms) } else { Term::Minus(terms) })
    }

    fn term(&mut self) -> Parsed<Term> {
        match (self.peek(0), self.peek(1)) {
            ("(", _) => self.parenthesized(Parser::sum),
            ("if_not_exists" | "list_append", "(") => {
                self.count_operator()?;
                let name = self.advance();
                match (name, exactly(name, self.arguments(Parser::term)?)?) {
                    ("list_append", terms) => checked_terms(name, terms, "L").map(Term::ListAppend),
                    (_, [Term::Path(path), other]) => Ok(Term::IfNotExists(path, Box::new(other))),
                    _ => Err(no_path(name)),
                }
            }
            (name, "(") if is_name(name) => Err(misplaced_function(name)),
            (token, _) if token.starts_with(':') => self.value().map(Term::Value),
            _ => self.path().map(Term::Path),
        }
    }

    fn path(&mut self) -> Parsed<Path> {
        let mut path = Path { name: self.name()?, steps: Vec::new() };
        loop {
            if self.eat(".") {
                path.steps.push(Step::Name(self.name()?));
            } else if self.eat("[") {
                let index = self.peek(0).parse::<u32>().map_err(|_| self.syntax_error())?;
                path.steps.push(Step::Index(index as usize));
                self.advance();
                self.expect("]")?;
            } else if path.steps.len() < DEPTH_MAX {
                return Ok(path);
            } else {
                return Err(format!(
                    "The document path has too many nesting levels; nesting levels: {}",
                    path.steps.len() + 1
                ));
            }
        }
    }

    fn name(&mut self) -> Parsed<Arc<str>> {
        let token = self.peek(0);
        let name = if token.len() > 1 && token.starts_with('#') {
            self.placeholders.name(token)?
        } else if !is_name(token) {
            return Err(self.syntax_error());
        } else if is_reserved(token) {
            return Err(format!("Attribute name is a reserved keyword; reserved keyword: {token}"));
        } else {
            token.into()
        };
        self.advance();
        Ok(name)
    }

    fn value(&mut self) -> Parsed<Arc<Value>> {
        if self.peek(0).len() < 2 || !self.peek(0).starts_with(':') {
            return Err(self.syntax_error());
        }
        let token = self.advance();
        self.placeholders.value(token)
    }

    fn list<T>(
        &mut self,
        separator: &str,
        rule: impl Fn(&mut Self) -> Parsed<T>,
    ) -> Parsed<Vec<T>> {
        let mut all = vec![rule(self)?];
        while self.eat(separator) {
            all.push(rule(self)?);
        }
        Ok(all)
    }

    fn arguments<T>(&mut self, rule: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        self.expect("(")?;
        let all = self.nested(|parser| parser.list(",", rule))?;
        self.expect(")").map(|()| all)
    }

    fn parenthesized<T>(&mut self, rule: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.peek(1) == "(" && self.after_parentheses(1) == ")" {
            return Err("The expression has redundant parentheses;".into());
        }
        self.advance();
        let inner = self.nested(rule)?;
        self.expect(")").map(|()| inner)
    }

    fn nested<T>(&mut self, rule: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.nesting == NESTING_MAX {
            return Err(format!("The expression has more than {NESTING_MAX} nesting levels;"));
        }
        self.nesting += 1;
        let inner = rule(self);
        self.nesting -= 1;
        inner
    }

    fn count_operator(&mut self) -> Parsed<()> {
        self.operators += 1;
        if self.operators > OPERATORS_MAX {
            return Err(format!("The expression has more than {OPERATORS_MAX} operators;"));
        }
        Ok(())
    }

    /// Whether the parenthesis at the next token encloses an operand, as in `(a) = :b`, and not a
    /// condition.
    fn encloses_operand(&self) -> bool {
        let after = self.after_parentheses(0);
        let symbols = COMPARATORS.iter().map(|(_, symbol, _)| *symbol);
        symbols.chain(["BETWEEN", "IN"]).any(|symbol| symbol.eq_ignore_ascii_case(after))
    }

    /// The token after the parenthesis that closes the one `ahead` of the next token.
    fn after_parentheses(&self, ahead: usize) -> &'a str {
        let mut open = 0;
        let closing = self.tokens[self.next + ahead..].iter().position(|(_, token)| {
            open += i32::from(*token == "(") - i32::from(*token == ")");
            open == 0
        });
        closing.map_or("", |closing| self.peek(ahead + closing + 1))
    }

    /// The token `ahead` of the next one. It is empty at the end of the text.
    fn peek(&self, ahead: usize) -> &'a str {
        self.tokens.get(self.next + ahead).map_or("", |(_, token)| token)
    }

    fn advance(&mut self) -> &'a str {
        let token = self.peek(0);
        self.next += 1;
        token
    }

    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.peek(0).eq_ignore_ascii_case(token);
        self.next += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.eat(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    fn syntax_error(&self) -> String {
        let token = Some(self.peek(0)).filter(|token| !token.is_empty()).unwrap_or("<EOF>");
        let from = self.tokens.get(self.next.saturating_sub(1)).map_or(0, |(at, _)| *at);
        let to = self.tokens.get(self.next + 2).map_or(self.text.len(), |(at, _)| *at);
        format!("Syntax error; token: \"{token}\", near: \"{}\"", self.text[from..to].trim_end())
    }
}

fn is_name(token: &str) -> bool {
    token.starts_with(|first: char| first.is_ascii_alphabetic())
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(token))
}

fn exactly<T, const N: usize>(function: &str, operands: Vec<T>) -> Parsed<[T; N]> {
    operands.try_into().map_err(|operands: Vec<T>| {
        format!(
            "Incorrect number of operands for operator or function; operator or function: \
             {function}, number of operands: {}",
            operands.len()
        )
    })
}

/// Refuses operands whose type is known without an item, and is not one of `kinds`.
fn check_operands(operator: &str, operands: &[&Operand], kinds: &[&str]) -> Parsed<()> {
    let mut known = operands.iter().filter_map(|operand| match operand {
        Operand::Value(value) => Some(value.kind()),
        Operand::Size(_) => Some("N"),
        Operand::Path(_) => None,
    });
    known.find(|kind| !kinds.contains(kind)).map_or(Ok(()), |kind| Err(wrong_type(operator, kind)))
}

fn checked_terms(operator: &str, terms: [Term; 2], kind: &str) -> Parsed<Box<[Term; 2]>> {
    for term in &terms {
        if let Term::Value(value) = term
            && value.kind() != kind
        {
            return Err(wrong_type(operator, value.kind()));
        }
    }
    Ok(Box::new(terms))
}

fn wrong_type(operator: &str, kind: &str) -> String {
    format!(
        "Incorrect operand type for operator or function; operator or function: {operator}, \
         operand type: {kind}"
    )
}

fn no_path(function: &str) -> String {
    format!("Operator or function requires a document path; operator or function: {function}")
}

fn misplaced_function(name: &str) -> String {
    let problem = if TESTS.contains(&name) || OTHER_FUNCTIONS.contains(&name) {
        "The function is not allowed to be used this way in an expression"
    } else {
        "Invalid function name"
    };
    format!("{problem}; function: {name}")
}
