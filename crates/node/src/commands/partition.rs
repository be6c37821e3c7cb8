//! `orlop partition`: the partitions of a running store, seen and changed.

use std::process::ExitCode;
use std::time::Duration;

use base::{Clock, SystemClock};
use bytes::Bytes;
use clap::{Args, Subcommand};
use proto::operator::partitions_client::PartitionsClient;
use proto::operator::{ListRequest, ListResponse, MoveRequest, Partition, SplitRequest};
use serde_json::{Value, json};
use thiserror::Error;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::OutputFormat;
use super::client::{ClientArguments, ClientFailure, is_of_the_connection, told};
use crate::console;

/// For so long a command asks again while the store is unavailable: several changes of the leader.
const ASKING_TIME_MAX: Duration = Duration::from_secs(30);
/// The pause before it does.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(250);

pub(super) const ABOUT: &str = "\
Shows and changes how the keys of a running store are split.

A partition is a range of keys with a log of its own. Partitions are written at the same time, and by different servers, so
that no single log is the ceiling. What is split moves no data, and reads, writes and watches go on.

While the store is unavailable, as when its leader changes, these commands ask again for 30 seconds, each endpoint in turn.";

pub(super) const DETAILS: &str = "\
Example: what there is
  orlop partition list --endpoints http://10.0.0.5:2379

Exit codes: those of the command; 64 always is a command line that is wrong.";

pub(super) const ABOUT_LIST: &str = "\
Lists the partitions in the order of their keys: their keys, who owns them, and how much was written to them.

Writes are changes of keys since the server that leads has loaded the store, or since the partition was split off.";

pub(super) const DETAILS_LIST: &str = "\
Example: for a script
  orlop partition list -o json

Exit codes: 0 listed, 1 no server answered, 64 the command line is wrong.";

pub(super) const ABOUT_SPLIT: &str = "\
Splits the partition that KEY belongs to before KEY: the new one begins with KEY.

No data moves. What touches the partition waits for a moment; nothing fails. Partitions are never joined again.";

pub(super) const DETAILS_SPLIT: &str = "\
A key in the form that Kubernetes gives it begins with /registry/. Split where a resource or a namespace begins, so that its
lists and watches stay in one partition. Bytes that cannot be typed are written as \\xHH, a backslash as \\\\.

Where several versions of orlop serve one store, upgrade all of them first.

Example: the pods of one large namespace in a partition of their own
  orlop partition split /registry/pods/batch/
  orlop partition split /registry/pods/batch0

Exit codes: 0 split, 1 not split, or not known, as it says; 64 the command line is wrong.";

pub(super) const ABOUT_MOVE: &str = "\
Gives a partition to the server of this name, and waits until that one owns it.

Otherwise partitions are spread evenly; this one is left where it is. That ends when the server stops, is not reached, is too slow
or falls behind, when another one comes to lead, and when the leader fetches the partition back: to split it, or for a
transaction over several partitions. One that is given to the leader stays there for as long as that leads.";

pub(super) const DETAILS_MOVE: &str = "\
Example: partition 3 to the server whose --name is orlop-1
  orlop partition move 3 orlop-1

Exit codes: 0 moved, 1 not moved, or not known, as it says; 64 the command line is wrong.";

/// The arguments of `orlop partition`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct PartitionArguments {
    #[command(subcommand)]
    command: PartitionCommand,
}

#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
enum PartitionCommand {
    /// List the partitions and their owners
    #[command(long_about = ABOUT_LIST, after_long_help = DETAILS_LIST)]
    List(ListArguments),
    /// Split a partition before a key
    #[command(long_about = ABOUT_SPLIT, after_long_help = DETAILS_SPLIT)]
    Split(SplitArguments),
    /// Give a partition to a server
    #[command(long_about = ABOUT_MOVE, after_long_help = DETAILS_MOVE)]
    Move(MoveArguments),
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
struct ListArguments {
    #[command(flatten)]
    client: ClientArguments,
    /// The form of what is printed
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
struct SplitArguments {
    #[command(flatten)]
    client: ClientArguments,
    /// The key that the new partition begins with
    #[arg(value_name = "KEY", value_parser = key)]
    at: Bytes,
    /// The form of what is printed
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
struct MoveArguments {
    #[command(flatten)]
    client: ClientArguments,
    /// The number of the partition
    #[arg(value_name = "PARTITION", value_parser = clap::value_parser!(u32).range(1..))]
    partition: u32,
    /// The name of the server that is to own it
    #[arg(value_name = "SERVER")]
    server: String,
    /// The form of what is printed
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

/// Why a command about partitions failed.
#[derive(Debug, Error)]
enum PartitionFailure {
    #[error("{0}")]
    Other(String),
    #[error(transparent)]
    Client(#[from] ClientFailure),
    #[error("this server knows nothing of partitions: is it an orlop of this version?")]
    Unknown,
    #[error("{}", told(.0))]
    Server(Status),
    #[error("{0}; whether it was done all the same shows `orlop partition list`")]
    Undetermined(String),
}

impl From<Status> for PartitionFailure {
    fn from(status: Status) -> PartitionFailure {
        match status.code() {
            Code::Unimplemented => PartitionFailure::Unknown,
            _ => PartitionFailure::Server(status),
        }
    }
}

/// Does what was asked for, and says what it was.
pub(super) async fn run(arguments: &PartitionArguments) -> ExitCode {
    match carry_out(&arguments.command).await {
        Ok(text) => console::print(&text),
        Err(failure) => console::complain(&failure),
    }
}

async fn carry_out(command: &PartitionCommand) -> Result<String, PartitionFailure> {
    match command {
        PartitionCommand::List(ListArguments { client, output }) => {
            let listed = match ask(client, async |leader, _| list(leader).await).await {
                // A list changes nothing.
                Err(PartitionFailure::Undetermined(why)) => return Err(PartitionFailure::Other(why)),
                listed => listed?,
            };
            Ok(match output {
                OutputFormat::Text => as_table(&listed),
                OutputFormat::Json => format!("{}\n", as_json(&listed)),
            })
        }
        PartitionCommand::Split(SplitArguments { client, at, output }) => {
            let id = ask(client, async |leader, is_again| split(leader, at, is_again).await).await?;
            Ok(match output {
                OutputFormat::Text => format!("partition {id} begins with {}\n", at.escape_ascii()),
                OutputFormat::Json => {
                    format!("{}\n", json!({ "partition": id, "start": at.escape_ascii().to_string() }))
                }
            })
        }
        PartitionCommand::Move(MoveArguments { client, partition, server, output }) => {
            let request = MoveRequest { partition: *partition, server: server.clone() };
            ask(client, async |mut leader, _| leader.r#move(request.clone()).await).await?;
            Ok(match output {
                OutputFormat::Text => format!("partition {partition} is owned by {server}\n"),
                OutputFormat::Json => format!("{}\n", json!({ "partition": partition, "owner": server })),
            })
        }
    }
}

/// Makes a call until the store is available for it, but begins none after [`ASKING_TIME_MAX`], nor when no server is left. The call is
/// told whether one has gone before it, which may have been carried out.
async fn ask<T>(
    client: &ClientArguments,
    call: impl AsyncFn(PartitionsClient<Channel>, bool) -> Result<T, Status>,
) -> Result<T, PartitionFailure> {
    let late = SystemClock.now() + ASKING_TIME_MAX;
    let (mut channel, mut turn) = (client.connect().await?, 0);
    loop {
        let why = match call(PartitionsClient::new(channel), turn > 0).await {
            Err(status) if status.code() == Code::Unavailable || is_of_the_connection(&status) => {
                told(&status)
            }
            // The refusal says nothing of the call before.
            Err(status) if turn > 0 => {
                return Err(PartitionFailure::Undetermined(format!(
                    "asked again: {}",
                    PartitionFailure::from(status)
                )));
            }
            answer => return Ok(answer?),
        };
        if SystemClock.now() >= late {
            return Err(PartitionFailure::Undetermined(why));
        }
        SystemClock.sleep(ASK_AGAIN_AFTER).await;
        turn += 1;
        let connected = client.connect_in_turn(turn).await;
        channel = connected.map_err(|gone| PartitionFailure::Undetermined(format!("{why}; then {gone}")))?;
    }
}

async fn list(mut leader: PartitionsClient<Channel>) -> Result<ListResponse, Status> {
    Ok(leader.list(ListRequest {}).await?.into_inner())
}

/// The number of the partition that begins with `at` now; after a call that may have made it, also of one that is there already.
async fn split(mut leader: PartitionsClient<Channel>, at: &Bytes, is_again: bool) -> Result<u32, Status> {
    match leader.split(SplitRequest { key: at.clone() }).await {
        Ok(response) => Ok(response.into_inner().id),
        Err(there) if is_again && there.code() == Code::AlreadyExists => {
            let made = list(leader).await?.partitions.into_iter().find(|partition| partition.start == at);
            made.map(|partition| partition.id).ok_or(there)
        }
        Err(status) => Err(status),
    }
}

fn as_json(listed: &ListResponse) -> Value {
    let one = |of: &Partition| {
        json!({
            "id": of.id,
            "start": of.start.escape_ascii().to_string(),
            "end": of.end.escape_ascii().to_string(),
            "owner": of.owner,
            "keys": of.keys,
            "writes": of.writes,
            "parent": (of.parent > 0).then_some(of.parent),
        })
    };
    let partitions: Vec<Value> = listed.partitions.iter().map(one).collect();
    json!({ "revision": listed.revision, "partitions": partitions })
}

fn as_table(listed: &ListResponse) -> String {
    let head = ["PARTITION", "OWNER", "KEYS", "WRITES", "FROM", "TO"].map(str::to_owned);
    let bound = |key: &Bytes, none: &str| match key.is_empty() {
        true => none.to_owned(),
        false => key.escape_ascii().to_string(),
    };
    let row = |of: &Partition| {
        let owner = if of.owner.is_empty() { "(changes hands)".to_owned() } else { of.owner.clone() };
        let (from, to) = (bound(&of.start, "(first key)"), bound(&of.end, "(last key)"));
        [of.id.to_string(), owner, of.keys.to_string(), of.writes.to_string(), from, to]
    };
    let rows: Vec<[String; 6]> = std::iter::once(head).chain(listed.partitions.iter().map(row)).collect();
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..6).map(width).collect();
    let line = |row: &[String; 6]| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Reads a key that may have `\xHH` and `\\` in it.
fn key(text: &str) -> Result<Bytes, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let (byte, after) = match (first, after) {
            (b'\\', [b'\\', after @ ..]) => (b'\\', after),
            (b'\\', [b'x', high, low, after @ ..]) => {
                let digits = [*high, *low];
                let digits = std::str::from_utf8(&digits).ok();
                let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
                (byte.ok_or("\\x needs two hexadecimal digits behind it")?, after)
            }
            (b'\\', _) => return Err("a backslash begins \\xHH, or is written as \\\\".to_owned()),
            _ => (first, after),
        };
        bytes.push(byte);
        rest = after;
    }
    match bytes.is_empty() {
        true => Err("a key has at least one byte".to_owned()),
        false => Ok(bytes.into()),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::service::Routes;
    use tonic::transport::Server;

    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the server ends with the test's runtime")]
    async fn a_refusal_behind_a_call_that_may_have_been_carried_out_does_not_say_that_nothing_was_done() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = format!("--endpoints={}", listener.local_addr().unwrap());
        tokio::spawn(
            Server::builder().serve_with_incoming(Routes::default(), TcpListenerStream::new(listener)),
        );
        let given =
            ClientArguments::augment_args(Command::new("test")).get_matches_from(["test", &endpoints]);
        let client = ClientArguments::from_arg_matches(&given).unwrap();
        for is_first_unanswered in [false, true] {
            let call = async |_, is_again: bool| match is_first_unanswered && !is_again {
                true => Err::<(), _>(Status::unavailable("leader changed")),
                false => Err(Status::not_found("no such server")),
            };
            let said = ask(&client, call).await.unwrap_err().to_string();
            assert!(said.contains("no such server"), "{said}");
            assert_eq!(said.contains("whether it was done"), is_first_unanswered, "{said}");
        }
    }

    #[test]
    fn a_key_is_typed_as_it_is_shown() {
        for bytes in [&b"/registry/pods/a"[..], b"\x00", b"a\\b", b"\xff\xfe", "grün".as_bytes()] {
            let shown = bytes.escape_ascii().to_string();
            let typed = key(&shown);
            if bytes.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_control()) {
                assert_eq!(typed.as_deref(), Ok(bytes), "{shown}");
            }
            let hex: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            assert_eq!(key(&hex).as_deref(), Ok(bytes), "{hex}");
        }
        for wrong in ["", "a\\", "\\x", "\\x0", "\\xzz", "\\n"] {
            assert!(key(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_table_says_where_partitions_begin_and_end() {
        let of = |id, start: &'static str, end: &'static str, owner: &str| Partition {
            id,
            start: start.into(),
            end: end.into(),
            owner: owner.to_owned(),
            keys: 10,
            writes: 1234,
            parent: id - 1,
        };
        let partitions = vec![of(1, "", "/registry/m", "orlop-0"), of(2, "/registry/m", "", "")];
        let listed = ListResponse { revision: 7, partitions };
        let expected = "\
PARTITION  OWNER            KEYS  WRITES  FROM         TO
1          orlop-0          10    1234    (first key)  /registry/m
2          (changes hands)  10    1234    /registry/m  (last key)
";
        assert_eq!(as_table(&listed), expected);
        let json = as_json(&listed);
        assert_eq!(json["partitions"][1]["start"], "/registry/m");
        assert_eq!(
            (&json["partitions"][0]["parent"], &json["partitions"][1]["parent"]),
            (&Value::Null, &json!(1))
        );
    }
}
