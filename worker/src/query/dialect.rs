//! Makes jaq evaluate a query as jq 1.6 does. Operators are rewritten as calls of the definitions
//! in `dialect.jq`. Pure.
//!
//! Invariant: a number is a double wherever it is calculated with. One that is only passed on keeps
//! its digits, unlike in jq, which would give different IDs the same value.

use std::mem::take;

use jaq_core::Compiler;
use jaq_core::data::JustLut;
use jaq_core::load::lex::{StrPart, Tok, Token};
use jaq_core::load::parse::{BinaryOp, Def, Term};
use jaq_core::load::{self, Arena, File, Lexer, Loader, Parser};
use jaq_core::native::{bome, run, v};
use jaq_core::ops::Math;
use jaq_core::path::{Opt, Part, Path};
use jaq_json::Val;
use jaq_std::ValT;
use tristream_jobs::json::Json;
use tristream_jobs::value::{Misfit, Type};

pub(super) type Filter = jaq_core::Filter<JustLut<Val>>;

/// Stands between two `*` for a `%`, which jaq would bind more tightly than `*` and `/`.
const REMAINDER: &str = "__remainder";

/// The filter's only variable is the value of `now`.
pub(super) fn compile(query: &str) -> Result<Filter, String> {
    let expected = |first: Option<(&str, &str)>| match first.unwrap_or(("a query", "")) {
        (wanted, "") => format!("expected {wanted} at the end"),
        (wanted, at) => format!("expected {wanted} at `{at:.40}`"),
    };
    let mut tokens = Lexer::new(query)
        .lex()
        .map_err(|all| expected(all.first().map(|it| (it.0.as_str(), it.1))))?;
    regroup(&mut tokens)?;
    let mut body = Parser::new(&tokens).parse(Parser::term).map_err(|all| {
        expected(all.first().map(|it| (it.0.as_str(), it.1.map_or("", |token| token.0))))
    })?;
    rewrite(&mut body);

    let arena = Arena::default();
    let broken = "the built-in definitions are invalid";
    let mut all: Vec<Def<&str>> =
        Vec::from_iter(jaq_core::defs().chain(jaq_std::defs()).chain(jaq_json::defs()));
    all.extend(load::parse(include_str!("dialect.jq"), |it| it.defs()).ok_or(broken)?);
    all.push(Def { name: "__query", args: vec!["now", "$ENV"], body });
    let main = File { code: "__query($now; {})", path: () };
    let modules = Loader::new(all).load(&arena, main).map_err(|_| broken)?;
    let own = run::<JustLut<Val>>(("__number", v(0), |it| bome(Ok(normalized(it.1)))));
    let time = run::<JustLut<Val>>(("__time", v(1), |mut it| {
        bome(Ok(strptime(&it.1, &it.0.pop_var()).unwrap_or(Val::Null)))
    }));
    let functions =
        jaq_core::funs().chain(jaq_std::funs()).chain(jaq_json::funs()).chain([own, time]);
    let compiler = Compiler::default().with_funs(functions).with_global_vars(["$now"]);
    compiler.compile(modules).map_err(|errors| {
        let names = errors.iter().flat_map(|(_, all)| all).map(|(name, _)| *name);
        format!("{} is not defined", Vec::from_iter(names).join(", "))
    })
}

/// The text of a number: its own digits if a double would change them, and otherwise as jq prints
/// it. `None` for any other JSON.
pub(super) fn spelled(json: &str) -> Option<String> {
    let double: f64 = json.parse().ok()?;
    let Ok(number) = Json::parse(json) else { return Some(print(double)) };
    let is_rounded = Type::Double.for_database(number) == Err(Misfit::Rounded);
    let is_integer = number.is_integer() && double != 0.0;
    Some(if is_integer || is_rounded { json.to_owned() } else { print(double) })
}

/// A number as jq prints it.
fn print(number: f64) -> String {
    let text = format!("{:e}", number.clamp(f64::MIN, f64::MAX));
    let Some((mantissa, exponent)) = text.split_once('e') else { return "null".to_owned() };
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i64;
    match exponent.parse::<i64>() {
        Ok(exponent) if !(-4..digits + 15).contains(&exponent) => {
            format!("{mantissa}e{exponent:+03}")
        }
        _ => number.to_string(),
    }
}

/// jaq prints a number as it has read it.
fn normalized(value: Val) -> Val {
    let text = value.as_f64().and_then(|_| spelled(&value.to_string()));
    text.and_then(|it| jaq_json::read::parse_single(it.as_bytes()).ok()).unwrap_or(value)
}

fn strptime(text: &Val, format: &Val) -> Option<Val> {
    let [text, format] = [text, format].map(|it| str::from_utf8(it.as_utf8_bytes()?).ok());
    let (time, rest) = super::strptime::parse(text?, format?)?;
    let rest = (!rest.is_empty()).then(|| Val::from(rest.to_owned()));
    Some(time.into_iter().map(|it| Val::from(it as isize)).chain(rest).collect())
}

/// Corrects the precedence of `%`, and refuses the other operators that jq and jaq group
/// differently.
fn regroup(tokens: &mut Vec<Token<&str>>) -> Result<(), String> {
    let assigns = |it: &str| it.ends_with('=') && !["==", "!=", "<=", ">="].contains(&it);
    let mut operators = Vec::new();
    for mut token in take(tokens) {
        match (token.0, &mut token.1) {
            (_, Tok::Block(inner)) => regroup(inner)?,
            (_, Tok::Str(parts)) => {
                for part in parts {
                    if let StrPart::Term(Token(_, Tok::Block(inner))) = part {
                        regroup(inner)?;
                    }
                }
            }
            ("|" | "," | ";" | ":" | "if" | "then" | "elif" | "else" | "reduce" | "foreach", _) => {
                operators.clear()
            }
            ("as", _) if let Some(it) = operators.last() => {
                return Err(format!("`{it}` before `as` needs parentheses"));
            }
            (it @ ("and" | "or"), _) | (it, Tok::Sym) if !it.starts_with(['.', '?']) => {
                operators.push(it)
            }
            _ => {}
        }

        if operators.contains(&"//") && operators.iter().any(|it| assigns(it)) {
            return Err("`//` beside an assignment needs parentheses".to_owned());
        }
        match token.0 {
            "%" => tokens.extend([
                Token("*", Tok::Sym),
                Token(REMAINDER, Tok::Word),
                Token("*", Tok::Sym),
            ]),
            _ => tokens.push(token),
        }
    }
    Ok(())
}

fn rewrite(term: &mut Term<&str>) {
    if let Term::BinOp(left, operator, _) = term
        && let Term::BinOp(dividend, _, marker) = &mut **left
        && matches!(**marker, Term::Call(REMAINDER, _))
    {
        *left = take(dividend);
        *operator = BinaryOp::Math(Math::Rem);
    }
    children(term).into_iter().for_each(rewrite);
    *term = match take(term) {
        Term::BinOp(left, BinaryOp::Math(it), right) => Term::Call(name(it), vec![*right, *left]),
        Term::BinOp(left, BinaryOp::UpdateMath(it), right) => {
            let operands = ["last", "first"].map(|it| Term::Call(it, Vec::new()));
            Term::Call("__update", vec![*left, *right, Term::Call(name(it), operands.into())])
        }
        Term::Str(format, parts) => Term::Str(
            format
                .or(Some("@text"))
                .filter(|_| parts.iter().any(|it| matches!(it, StrPart::Term(_)))),
            parts,
        ),
        Term::Path(start, path) => path.0.into_iter().fold(*start, step),
        other => other,
    };
}

fn name(operator: Math) -> &'static str {
    match operator {
        Math::Add => "__add",
        Math::Sub => "__subtract",
        Math::Mul => "__multiply",
        Math::Div => "__divide",
        Math::Rem => "__modulo",
    }
}

/// Appends one part to a path.
fn step<'a>(start: Term<&'a str>, (part, optional): (Part<Term<&'a str>>, Opt)) -> Term<&'a str> {
    let call = |name| Term::Call(name, Vec::new());
    let on_error = call(if matches!(optional, Opt::Optional) { "empty" } else { "error" });
    match part {
        Part::Range(None, None) | Part::Index(Term::Str(..)) => {
            Term::Path(start.into(), Path(vec![(part, optional)]))
        }
        Part::Index(index) => Term::Call("__index", vec![start, index, on_error]),
        Part::Range(from, to) => {
            let [from, to] = [from, to].map(|it| it.unwrap_or_else(|| call("null")));
            Term::Call("__slice", vec![start, from, to, on_error])
        }
    }
}

fn children<'t, 'a>(term: &'t mut Term<&'a str>) -> Vec<&'t mut Term<&'a str>> {
    match term {
        Term::Id
        | Term::Recurse
        | Term::Num(_)
        | Term::Break(_)
        | Term::Var(_)
        | Term::Arr(None) => Vec::new(),
        Term::Arr(Some(it)) | Term::Neg(it) | Term::Label(_, it) | Term::TryCatch(it, None) => {
            vec![it]
        }
        Term::BinOp(left, _, right) | Term::TryCatch(left, Some(right)) => vec![left, right],
        Term::Str(_, parts) => parts
            .iter_mut()
            .filter_map(|it| if let StrPart::Term(it) = it { Some(it) } else { None })
            .collect(),
        Term::Obj(all) => {
            all.iter_mut().flat_map(|(key, value)| value.iter_mut().chain([key])).collect()
        }
        Term::Fold(_, source, _, rest) => rest.iter_mut().chain([&mut **source]).collect(),
        Term::IfThenElse(all, last) => all
            .iter_mut()
            .flat_map(|it| [&mut it.0, &mut it.1])
            .chain(last.as_deref_mut())
            .collect(),
        Term::Def(all, rest) => {
            all.iter_mut().map(|it| &mut it.body).chain([&mut **rest]).collect()
        }
        Term::Call(_, arguments) => arguments.iter_mut().collect(),
        Term::Path(start, path) => {
            let inner = path.0.iter_mut().flat_map(|it| match &mut it.0 {
                Part::Index(index) => [Some(index), None],
                Part::Range(from, to) => [from.as_mut(), to.as_mut()],
            });
            inner.flatten().chain([&mut **start]).collect()
        }
    }
}
