//! The program's own help, which groups the operations by task. clap can only put them all in one list.

use clap::Command;

/// The width of the help. The texts after the options have hard line breaks for it.
const COLUMNS: usize = 80;

/// The headings and their operations, in the order of the help.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Most common", &["put", "get", "delete", "keys", "status"]),
    ("Use other kinds of keys", &["item", "register", "counter", "members", "hash"]),
    ("Wait for others", &["watch", "lock"]),
    ("Back up and move data", &["backup", "verify", "restore", "export", "import"]),
    (
        "Inspect and change the cluster",
        &["top", "explain", "largest", "cluster", "ring", "dump-ring", "bench"],
    ),
    ("Compute with values", &["cat", "substr", "find"]),
    ("Get help", &["help", "man", "completions"]),
];

/// The description of `help`, which clap adds only when it parses a command line.
const ABOUT_HELP: &str = "Explain an operation, as in 'help put' or 'help item range'";

pub(super) const AFTER_HELP: &str = "\
Values:
  TEXT     the text itself           -      all bytes from stdin
  @FILE    the bytes of the file     @@x    the text @x
  Write -- before arguments that start with a dash: dkvs-client put -- KEY -5

The client finds the cluster through the first of these that is given:
  1. --servers FILE or --connect HOST:PORT,...
  2. the environment variable DKVS_SERVERS or DKVS_CONNECT, which mean the same
  3. servers.txt in the working directory
  4. a server at 127.0.0.1:1234

If the cluster has a key, the client needs a credential in the environment
variable DKVS_CREDENTIAL, or in the file that --credential-file or
DKVS_CREDENTIAL_FILE names.

Success prints OK, OK VALUE or OK INDEX. Failure prints FAIL, and the reason on
stderr.

Exit status:
  0    success
  1    not found
  2    wrong command line; nothing was sent
  3    too few servers answered; a write may have taken effect, and stderr says
       so. After status: the cluster has a problem, which stderr names last
  4    any other failure
  5    the condition of a register command does not hold; nothing was changed
  6    the outcome of a register command is unknown; repeat it with --id
  7    lock has lost its lock. Otherwise it exits with the status of its program
  130  interrupted by Ctrl-C

Without OP, dkvs-client opens a prompt on a terminal.

Examples:
  dkvs-client put color green
  dkvs-client get -r 1 color
  dkvs-client put --sloppy cart '3 apples'
  dkvs-client put -n 3 -w 3 photo @photo.jpg
  dkvs-client get --raw photo > copy.jpg
  dkvs-client substr color -3 2 middle
  dkvs-client item range room:7 --reverse --limit 50
  dkvs-client register add visits";

/// Gives the help its groups and its width. The variable `COLUMNS` may ask for longer lines.
pub(super) fn with_layout(command: Command) -> Command {
    let heading = command.get_styles().get_header();
    let groups = group_lines(&command).join("\n");
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}\n\n\
         {heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    let asked = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    command.help_template(template).max_term_width(asked.unwrap_or(COLUMNS))
}

fn group_lines(command: &Command) -> Vec<String> {
    let heading = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let width = command.get_subcommands().map(|op| op.get_name().len()).max().unwrap_or(0);
    // Tools find the operations below this heading, up to the first empty line.
    let mut lines = vec![format!("{heading}Operations:{heading:#}")];
    for (task, names) in GROUPS {
        lines.push(format!(" {heading}{task}{heading:#}"));
        for name in names {
            let about = command.find_subcommand(name).map_or_else(|| ABOUT_HELP.into(), about_with_aliases);
            lines.push(format!("  {literal}{name:width$}{literal:#}  {about}"));
        }
    }
    lines
}

fn about_with_aliases(op: &Command) -> String {
    let about = op.get_about().map(ToString::to_string).unwrap_or_default();
    match op.get_visible_aliases().collect::<Vec<_>>().as_slice() {
        [] => about,
        [alias] => format!("{about} [alias: {alias}]"),
        aliases => format!("{about} [aliases: {}]", aliases.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::command;

    #[test]
    fn each_operation_is_in_one_group() {
        let mut command = command();
        command.build();
        let mut operations: Vec<_> = command.get_subcommands().map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        operations.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, operations);
    }

    /// clap would break a longer line again, and leave its last words alone on the next.
    #[test]
    fn the_texts_after_the_options_fit_the_width() {
        let program = command();
        let mut commands = vec![&program];
        while let Some(command) = commands.pop() {
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert_eq!(text.lines().find(|line| line.len() > COLUMNS), None);
            commands.extend(command.get_subcommands());
        }
    }
}
