//! The fault token: where commands find it, and how nodes generate its file.
//!
//! Invariant: nodes that start at the same moment with one file end up with the same token.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::durable;

/// The flags by which a command gets the token.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct FaultToken {
    /// The `fault_token` of the nodes. Not needed on the machine that runs an open cluster.
    #[arg(
        long,
        env = "TRISTREAM_FAULT_TOKEN",
        value_name = "TOKEN",
        hide_env_values = true,
        global = true
    )]
    token: Option<String>,
    /// File with that token. It is ignored if it does not exist.
    #[arg(long, env = "TRISTREAM_FAULT_TOKEN_FILE", value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,
}

impl FaultToken {
    /// The token, if there is one.
    pub fn read(&self) -> anyhow::Result<Option<String>> {
        match (&self.token, &self.token_file) {
            (None, Some(file)) => read(file),
            (token, _) => Ok(token.clone()),
        }
    }

    /// The token in `file`, which is generated if it is missing.
    pub fn ensure(file: &Path) -> anyhow::Result<String> {
        if let Some(token) = read(file)? {
            return Ok(token);
        }
        let failed = || format!("cannot generate the fault token {}", file.display());
        let file = std::path::absolute(file).with_context(failed)?;
        let dir = file.parent().with_context(failed)?;
        let turn = durable::create_dir_all(dir, 0o700).and_then(|()| File::open(dir));
        let _turn = turn.and_then(|it| it.lock().map(|()| it)).with_context(failed)?;
        if !file.exists() {
            let token = format!("{:032x}\n", rand::random::<u128>());
            durable::write(&file, token.as_bytes(), 0o600).with_context(failed)?;
        }
        read(&file)?.with_context(failed)
    }
}

fn read(file: &Path) -> anyhow::Result<Option<String>> {
    let Some(text) = durable::read(file)? else { return Ok(None) };
    let token = text.trim();
    ensure!(
        token.len() >= 16 && token.bytes().all(|byte| byte.is_ascii_graphic()),
        "{} must contain a fault token of at least 16 ASCII characters without spaces",
        file.display()
    );
    Ok(Some(token.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_start_together_get_one_token() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("new/token");
        let start = std::sync::Barrier::new(8);
        let node = || (start.wait(), FaultToken::ensure(&file).expect("a token")).1;
        let tokens = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(node)).map(|it| it.join().expect("no panic"))
        });
        assert!(tokens.iter().all(|it| read(&file).unwrap().as_ref() == Some(it)), "{tokens:?}");
        std::fs::write(&file, "\n").expect("written");
        assert!(FaultToken::ensure(&file).is_err(), "an empty token would admit everybody");
    }
}
