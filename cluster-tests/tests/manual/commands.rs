//! Whether the command lines of a page are ones that our programs take.
//!
//! Nothing is run but `--help`. Lines of other programs are not judged.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::error::ErrorKind;
use tristream_api::services::kinesis::Operation;
use tristream_cluster_tests::clusters::binary::workspace_root;
use tristream_cluster_tests::command::is_installed;
use tristream_node::cli;

use super::page::{Block, Page};
use super::shell;

/// Programs that are judged.
const OURS: [&str; 4] = ["tristream", "tristream-lab", "cargo", "aws"];
/// Programs that run another one, which they name among their words.
const WRAPPERS: [&str; 3] = ["timeout", "watch", "xargs"];
const CONTAINER_PROGRAMS: [&str; 2] = ["docker", "docker-compose"];

/// Whether a block is a script.
pub(super) fn is_script(block: &Block) -> bool {
    ["sh", "bash", "shell"].contains(&block.language.as_str())
}

/// The commands of a block. One that is no script may still show some, each at the start of a line
/// and perhaps with its meaning behind a gap.
fn commands(block: &Block) -> Vec<Vec<String>> {
    if is_script(block) {
        return shell::commands(&block.text);
    }
    if !["text", "console", ""].contains(&block.language.as_str()) {
        return Vec::new();
    }
    let shown = block.text.lines().filter_map(|line| {
        let line = line.strip_prefix("$ ").unwrap_or(line);
        let command = line.split("   ").next()?;
        let (program, _) = command.split_once(' ')?;
        OURS.contains(&name(program)).then_some(command)
    });
    shown.flat_map(shell::commands).collect()
}

/// What is wrong with the commands of a page.
pub(super) fn faults(page: &Page) -> Vec<String> {
    let mut faults = Vec::new();
    for block in page.blocks() {
        for words in commands(&block) {
            if let Err(fault) = judge(&words) {
                let path = page.path.display();
                let line = block.line;
                faults.push(format!("{path}, block at line {line}: {}: {fault}", words.join(" ")));
            }
        }
    }
    faults
}

/// What is wrong with the commands that a page names in its sentences. There they may lack words,
/// or have `N` for a number.
pub(super) fn faults_in_sentences(page: &Page) -> Vec<String> {
    let is_partial = |fault: &str| {
        let known = ["unexpected argument", "unrecognized subcommand"];
        fault.starts_with("error:") && !known.iter().any(|known| fault.contains(known))
    };
    let mut faults = Vec::new();
    for (line, span) in page.code_spans() {
        for words in shell::commands(&span) {
            if let Err(fault) = judge(&words).map_err(|fault| fault.trim().to_owned())
                && !is_partial(&fault)
            {
                faults.push(format!("{}:{line}: {span}: {fault}", page.path.display()));
            }
        }
    }
    faults
}

/// Scripts that `bash -n` does not accept; none where there is no bash.
pub(super) fn syntax_faults(page: &Page) -> Vec<String> {
    if !is_installed("bash") {
        return Vec::new();
    }
    let mut faults = Vec::new();
    for block in page.blocks().iter().filter(|block| is_script(block)) {
        let output = Command::new("bash").args(["-n", "-c", &block.text]).output();
        let output = output.expect("bash starts");
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            faults.push(format!("{}, block at line {}: {said}", page.path.display(), block.line));
        }
    }
    faults
}

/// `./target/release/tristream` is `tristream`.
fn name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

fn judge(words: &[String]) -> Result<(), String> {
    let Some(program) = words.first().map(|word| name(word)) else { return Ok(()) };
    let inner = if WRAPPERS.contains(&program) {
        words.iter().position(|word| OURS.contains(&name(word)))
    } else if CONTAINER_PROGRAMS.contains(&program) {
        let exec = words.iter().position(|word| word == "exec").unwrap_or(words.len());
        let found = words[exec..].iter().position(|word| OURS.contains(&name(word)));
        found.map(|at| exec + at)
    } else {
        None
    };
    if let Some(at) = inner {
        return judge(&words[at..]);
    }
    let arguments: Vec<&str> = words[1..].iter().map(String::as_str).collect();
    match program {
        "tristream" => tristream(&arguments),
        "tristream-lab" => lab(&arguments),
        "cargo" => cargo(&arguments),
        "aws" => aws(&arguments),
        _ => Ok(()),
    }
}

fn tristream(arguments: &[&str]) -> Result<(), String> {
    let words = [&["tristream"], arguments].concat();
    let Err(error) = cli::command().try_get_matches_from(words) else { return Ok(()) };
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Err("error: words are missing".to_owned())
        }
        // What stands for the value of a variable passes for much, but not for this.
        ErrorKind::ValueValidation
            if error.to_string().contains("\"1\" is not a sequence number") =>
        {
            Ok(())
        }
        _ => Err(error.to_string()),
    }
}

/// The lab's types are within its program, which reads all words up to `--help` before it shows its
/// help. That a word is missing is not seen.
fn lab(arguments: &[&str]) -> Result<(), String> {
    let mut program = Command::new(env!("CARGO_BIN_EXE_tristream-lab"));
    let output = program.args(arguments).arg("--help").output().map_err(|e| e.to_string())?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(said.into_owned()) }
}

fn cargo(arguments: &[&str]) -> Result<(), String> {
    let end = arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len());
    let (own, passed) = arguments.split_at(end);
    for pair in own.windows(2) {
        let folder = match pair[0] {
            "--bin" => "src/bin",
            "--test" => "tests",
            "--bench" => "benches",
            "-p" | "--package" if !is_declared(pair[1]) => {
                return Err(format!("no package {}", pair[1]));
            }
            _ => continue,
        };
        if !has_target(folder, pair[1]) && !is_declared(pair[1]) {
            return Err(format!("no {} in any {folder}", pair[1]));
        }
    }
    match own {
        ["x", steps @ ..] => xtask(steps),
        ["run", ..] => match own.iter().position(|word| *word == "--bin") {
            None if !own.contains(&"-p") => tristream(passed.get(1..).unwrap_or_default()),
            Some(at) if own.get(at + 1) == Some(&"tristream-lab") => {
                lab(passed.get(1..).unwrap_or_default())
            }
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

/// The directories of the workspace's packages.
fn packages() -> Vec<PathBuf> {
    let within = |directory: &Path| -> Vec<PathBuf> {
        let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
        paths.filter(|path| path.join("Cargo.toml").is_file()).collect()
    };
    let outer = within(&workspace_root());
    let inner: Vec<PathBuf> = outer.iter().flat_map(|package| within(package)).collect();
    let tools = within(&workspace_root().join("tools"));
    [outer, inner, tools].concat()
}

/// Whether a package or a program is called so in some `Cargo.toml`.
fn is_declared(name: &str) -> bool {
    let line = format!("name = \"{name}\"");
    let manifest = |folder: PathBuf| fs::read_to_string(folder.join("Cargo.toml"));
    packages().into_iter().filter_map(|folder| manifest(folder).ok()).any(|it| it.contains(&line))
}

fn has_target(folder: &str, name: &str) -> bool {
    let is_there =
        |path: &Path| path.with_extension("rs").is_file() || path.join("main.rs").is_file();
    packages().iter().any(|package| is_there(&package.join(folder).join(name)))
}

/// `cargo x` says itself what it takes.
fn xtask(words: &[&str]) -> Result<(), String> {
    let source = fs::read_to_string(workspace_root().join("xtask/src/main.rs"));
    let source = source.map_err(|e| format!("xtask/src/main.rs: {e}"))?;
    let usage = source.split_once("const USAGE").and_then(|(_, rest)| rest.split_once("\";"));
    let (usage, _) = usage.ok_or("xtask/src/main.rs has no USAGE")?;
    let known: Vec<&str> = usage.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').collect();
    // A flag's value may be anything.
    let mut named = words.iter().take(1).chain(words.iter().filter(|word| word.starts_with("--")));
    match named.find(|word| !known.contains(word)) {
        Some(word) => Err(format!("the usage of `cargo x` does not name {word}")),
        None => Ok(()),
    }
}

fn aws(arguments: &[&str]) -> Result<(), String> {
    let mut words = arguments.iter().skip_while(|word| **word != "kinesis").skip(1);
    let Some(command) = words.find(|word| !word.starts_with('-')) else { return Ok(()) };
    if *command == "wait" {
        // Waiters ask by DescribeStream.
        return Ok(());
    }
    let capital = |part: &str| part[..1].to_uppercase() + &part[1..];
    let operation: String =
        command.split('-').filter(|part| !part.is_empty()).map(capital).collect();
    match Operation::named(&operation) {
        Some(_) => Ok(()),
        None => Err(format!("Kinesis has no operation {operation}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(language: &str, text: &str) -> usize {
        let text = format!("```{language}\n{text}\n```\n");
        faults(&Page { path: "docs/sample.md".into(), text }).len()
    }

    #[test]
    fn commands_that_the_programs_take_are_no_faults() {
        for good in [
            "tristream stream create orders --shards 4 --wait && ./target/release/tristream status",
            "seq 1 9 | tristream put orders - --endpoint \"$endpoint\" &",
            "cargo run --release -- up --port 7000",
            "cargo run -p tristream-cluster-tests --bin tristream-lab -- simulate --from 1 --seeds 5",
            "cargo test -p tristream-cluster-tests --test manual -- links",
            "cargo x check --tests",
            "x=$(aws kinesis get-shard-iterator --stream-name s); aws kinesis wait stream-exists",
            "docker-compose exec -T az-a tristream status; docker build --tag tristream .",
            "anything --else",
        ] {
            assert_eq!(found("sh", good), 0, "{good}");
        }
    }

    #[test]
    fn commands_that_no_program_takes_are_faults() {
        for bad in [
            "tristream stream creat orders",
            "tristream up --colour",
            "seq 1 9 | tristream put",
            "timeout 9 tristream status --shards 4",
            "docker compose exec az-a tristream statu",
            "cargo run --release -- down",
            "cargo run -p tristream-cluster-tests --bin tristream-lab -- simulate --sed 5",
            "tristream-lab simulat",
            "cargo test --test no_such_test",
            "cargo build -p tristream-nodes",
            "cargo x chek",
            "cargo x check --test",
            "aws kinesis put-recrod --stream-name s",
            "x=\"$(aws --region r kinesis create-topic)\"",
        ] {
            assert_eq!(found("sh", bad), 1, "{bad}");
        }
    }

    #[test]
    fn commands_in_sentences_may_lack_words() {
        let found = |span: &str| {
            let page = Page { path: "docs/sample.md".into(), text: format!("See `{span}`.\n") };
            faults_in_sentences(&page).len()
        };
        for good in ["tristream put", "tristream up --port P", "tristream-lab simulate --seed N"] {
            assert_eq!(found(good), 0, "{good}");
        }
        for bad in ["tristream pot", "tristream up --prt P", "tristream-lab simulate --sed N"] {
            assert_eq!(found(bad), 1, "{bad}");
        }
    }

    #[test]
    fn scripts_without_an_end_are_faults() {
        let page = |text: &str| Page { path: "docs/sample.md".into(), text: text.to_owned() };
        assert!(syntax_faults(&page("```sh\nif a; then b; fi\n```\n")).is_empty());
        if is_installed("bash") {
            assert_eq!(syntax_faults(&page("```sh\nif a; then b\n```\n")).len(), 1);
        }
    }

    #[test]
    fn commands_among_other_text_are_seen() {
        let text = "cargo x check    formats, and more\n$ tristream statu\nready: tristream up\n";
        assert_eq!(found("text", text), 1);
        assert_eq!(found("toml", text), 0);
    }
}
