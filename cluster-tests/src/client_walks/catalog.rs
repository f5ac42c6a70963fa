//! The clients: what each needs, how it is installed and how its walk is started.
//!
//! Must not know about clusters. Commands run in the client's folder below `target/clients`; the walk gets the stream's
//! name as its last argument.

/// What several clients of one language share: a folder of `cluster-tests/clients`, copied to `target/clients`.
#[derive(Debug)]
pub struct Kit {
    /// Name of the folder.
    pub folder: &'static str,
    /// Programs that must be on the path.
    pub needs: &'static [&'static str],
    /// Commands that install the locked versions.
    pub install: &'static [&'static [&'static str]],
}

/// A client.
#[derive(Debug)]
pub struct Client {
    /// As `--client` names it.
    pub name: &'static str,
    /// What is installed for it; none for the one that is compiled into the lab.
    pub kit: Option<&'static Kit>,
    /// The command of its walk; arguments of the lab itself if there is no kit.
    pub walk: &'static [&'static str],
    /// Whether it keeps its leases in DynamoDB.
    pub leases: bool,
    /// Whether it speaks TLS only.
    pub tls: bool,
}

const PYTHON: Kit = Kit {
    folder: "python",
    needs: &["python3"],
    install: &[
        &["python3", "-m", "venv", "venv"],
        &["venv/bin/pip", "install", "--quiet", "--no-deps", "-r", "requirements.txt"],
    ],
};

const JAVASCRIPT: Kit = Kit {
    folder: "javascript",
    needs: &["node", "npm"],
    install: &[&["npm", "ci", "--no-audit", "--no-fund"]],
};

const GO: Kit =
    Kit { folder: "go", needs: &["go"], install: &[&["go", "build", "-o", "walk", "."]] };

const JAVA: Kit = Kit {
    folder: "java",
    needs: &["java", "mvn"],
    install: &[&["mvn", "--batch-mode", "--quiet", "compile", "dependency:copy-dependencies"]],
};

/// The provider takes 1.3 GB once it is unpacked. Its package is laid out as a filesystem mirror.
const OPENTOFU: Kit = Kit {
    folder: "opentofu",
    needs: &["micromamba"],
    install: &[&[
        "micromamba",
        "create",
        "--yes",
        "--quiet",
        "--prefix=./env",
        "--override-channels",
        "--channel=conda-forge",
        "opentofu=1.11.5",
        "terraform-provider-aws=6.46.0",
    ]],
};

const CLASSES: &str = "target/classes:target/dependency/*";

/// The server that holds the leases of clients which want DynamoDB.
pub const LEASE_TABLE: Kit = PYTHON;

const fn client(name: &'static str, kit: &'static Kit, walk: &'static [&'static str]) -> Client {
    Client { name, kit: Some(kit), walk, leases: false, tls: false }
}

/// All clients.
pub const CLIENTS: &[Client] = &[
    client("aws-cli", &PYTHON, &["bash", "aws_cli_walk.sh"]),
    client("boto3", &PYTHON, &["venv/bin/python", "boto3_walk.py"]),
    client("javascript", &JAVASCRIPT, &["node", "walk.mjs"]),
    client("go", &GO, &["./walk"]),
    client("aiobotocore", &PYTHON, &["venv/bin/python", "aiobotocore_walk.py"]),
    client("java", &JAVA, &["java", "-cp", CLASSES, "Walk", "blocking"]),
    client("java-async", &JAVA, &["java", "-cp", CLASSES, "Walk", "async"]),
    Client { name: "rust", kit: None, walk: &["walk-rust"], leases: false, tls: false },
    Client { tls: true, ..client("kpl", &JAVA, &["java", "-cp", CLASSES, "Producer"]) },
    Client { leases: true, ..client("kcl", &JAVA, &["java", "-cp", CLASSES, "Worker", "polling"]) },
    Client {
        leases: true,
        ..client("kcl-fan-out", &JAVA, &["java", "-cp", CLASSES, "Worker", "fan-out"])
    },
    client("opentofu", &OPENTOFU, &["bash", "walk.sh"]),
];

/// The client of this name.
pub fn find(name: &str) -> Option<&'static Client> {
    CLIENTS.iter().find(|client| client.name == name)
}
