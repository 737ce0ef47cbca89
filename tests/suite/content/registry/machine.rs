//! A simulated machine for running registry clients.

use super::*;

/// A directory that acts as the root and home directory of a machine that pulls from a node.
pub(super) struct ClientMachine {
    root: PathBuf,
    node: String,
    pub(super) address: String,
    token: String,
    authority: PathBuf,
}

impl ClientMachine {
    pub(super) fn of(fleet: &TestFleet, node: &str, token: &str) -> Self {
        let root = fleet.path(&format!("machine-{}", Digest::of(format!("{node}{token}").as_bytes()).hex()));
        std::fs::create_dir_all(&root).unwrap();
        let authority = fleet.path(HUB).join("identity/root.pem");
        Self {
            root,
            node: node.to_owned(),
            address: address_of(fleet, node),
            token: token.to_owned(),
            authority,
        }
    }

    pub(super) fn set_up(&self, fleet: &TestFleet, client: &str) {
        let settings =
            run(fleet, &self.node, &format!("registry settings {client} --token {}", self.token)).ok().stdout;
        if client == "docker" {
            std::fs::write(self.file("config.json"), settings).unwrap();
        } else {
            CommandResult::of_command(&mut self.command("sh"), &settings).ok();
        }
    }

    pub(super) fn run(&self, program: &str, line: &str) -> CommandResult {
        CommandResult::of_command(self.command(program).args(line.split(' ')), "")
    }

    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).current_dir(&self.root);
        command.envs(["ROOT", "HOME", "DOCKER_CONFIG", "XDG_RUNTIME_DIR"].map(|name| (name, &self.root)));
        command.env("COSIGN_PASSWORD", "");
        // Docker's `config.json` cannot carry the fleet's CA certificate.
        if self.root.join("config.json").exists() {
            command.env("SSL_CERT_FILE", &self.authority);
        }
        command
    }

    pub(super) fn file(&self, path: &str) -> String {
        self.root.join(path).display().to_string()
    }
}
