//! `clusterctl task`: changes that take time.

use clap::Subcommand;
use proto::v1;
use proto::v1::task_update::Update;
use proto::v1::tasks_client::TasksClient;
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output::{self, or_dash};
use crate::wait::{OnInterrupt, cancel, ended_line, with_reason};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List running and finished tasks, newest first
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl task list --limit 10")]
    List {
        /// Maximum number of tasks to list
        #[arg(long, default_value_t = 50)]
        limit: u32,
    },
    /// Show a task
    #[command(after_help = "Examples:\n  clusterctl task show 1-42 -o json")]
    Show {
        /// Task ID
        id: String,
    },
    /// Print a task's log, following it until the task ends
    #[command(after_help = "Examples:\n  clusterctl task log 1-42")]
    Log {
        /// Task ID
        id: String,
    },
    /// Wait for a task to end
    ///
    /// Exits with an error if the task failed.
    #[command(after_help = "Examples:\n  clusterctl task wait 1-42 --timeout 5m")]
    Wait {
        /// Task ID
        id: String,
    },
    /// Request cancellation of a task
    #[command(after_help = "Examples:\n  clusterctl task cancel 1-42")]
    Cancel {
        /// Task ID
        id: String,
    },
    /// List the operations on VMs that are running or have cleanup left
    #[command(after_help = "Examples:\n  clusterctl task unfinished")]
    Unfinished,
    /// Undo or finish an interrupted task that is waiting
    ///
    /// If the task's node is lost, this confirms that the node is powered off. After a cluster restore,
    /// check first that the listed cleanup deletes nothing that you need.
    #[command(
        after_help = "Examples:\n  clusterctl task resolve 1-42\n  clusterctl task resolve 1-42 --forget"
    )]
    Resolve {
        /// Task ID, or the operation's UUID
        id: String,
        /// Drop the record and its lock, and clean nothing
        #[arg(long)]
        forget: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = TasksClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::List { limit } => {
            let tasks = client.list(v1::ListTasksRequest { limit });
            let mut tasks = session.call("list tasks", tasks).await?;
            tasks.tasks = tasks.tasks.into_iter().map(with_reason).collect();
            output::print(format, &tasks, |tasks| list_table(&tasks.tasks))
        }
        Command::Show { id } => {
            let what = format!("show task {id}");
            let task = client.get(v1::GetTaskRequest { task_id: id });
            let task = with_reason(session.call(&what, task).await?);
            output::print(format, &task, task_table)
        }
        Command::Log { id } => {
            let what = format!("read the log of task {id}");
            session.within(&what, log(session, &mut client, &what, id)).await
        }
        Command::Wait { id } => {
            let what = format!("wait for task {id}");
            let task = session.wait(&what, &id, OnInterrupt::Leave).await?;
            output::print(format, &task, |task| {
                ended_line(&format!("{} {}", task.kind, task.subject), task)
            })
        }
        Command::Cancel { id } => {
            let task = cancel(session, &id).await?;
            output::print(format, &task, |task| format!("task {} is {}", task.task_id, task.state))
        }
        Command::Unfinished => {
            let list = client.list_unfinished(v1::ListUnfinishedRequest {});
            let list = session.call("list unfinished tasks", list).await?;
            output::print(format, &list.operations, |all| unfinished_table(all))
        }
        Command::Resolve { id, forget, yes } => {
            if !yes {
                let effect = if forget { "is dropped" } else { "runs now, and may delete images" };
                let warning = format!(
                    "The cleanup that `clusterctl task unfinished` lists for task {id} {effect}. \
                     If the task's node is lost, it must be powered off."
                );
                crate::terminal::confirmed(&warning, &id).await?;
            }
            let resolve = client.resolve(v1::ResolveTaskRequest { id: id.clone(), forget });
            let answer = session.call(&format!("resolve task {id}"), resolve).await?;
            let effect = if forget { "dropped" } else { "scheduled" };
            output::print(format, &answer, |_| format!("the cleanup of task {id} is {effect}"))
        }
    }
}

fn unfinished_table(tasks: &[v1::UnfinishedTask]) -> String {
    let rows = tasks.iter().map(|task| {
        let pending = if task.state == "running" { String::new() } else { task.pending.join(", ") };
        [&task.task_id, &task.kind, &task.vm, &task.node, &task.state, &pending, &task.note]
            .map(|text| or_dash(text.as_str()))
    });
    output::columns(["TASK", "KIND", "VM", "NODE", "STATE", "CLEANUP", "NOTE"], rows)
}

async fn log(
    session: &Session,
    client: &mut TasksClient<Channel>,
    what: &str,
    task_id: String,
) -> Result<(), Failure> {
    let follow = client.follow(v1::GetTaskRequest { task_id });
    let mut updates = session.call(what, follow).await?;
    loop {
        match updates.message().await {
            Ok(Some(v1::TaskUpdate { update: Some(Update::Log(text)) })) => {
                output::line(text.trim_end())?;
            }
            Ok(Some(v1::TaskUpdate { update: Some(Update::Ended(task)) })) => {
                eprintln!("{}", if task.error.is_empty() { task.state } else { task.error });
                return Ok(());
            }
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(status) => return Err(Failure::status(what, &status)),
        }
    }
}

fn took(task: &v1::Task) -> String {
    let ended = task.ended_unix_ms.map(|ended_ms| ended_ms.saturating_sub(task.started_unix_ms));
    ended.map_or_else(|| "-".to_owned(), output::duration_ms)
}

fn list_table(tasks: &[v1::Task]) -> String {
    let rows = tasks.iter().map(|task| {
        let progress = task.progress.as_ref().map(|progress| progress.text.clone());
        // What it was doing says nothing once it has ended.
        let note = match task.ended_unix_ms {
            Some(_) => task.error.clone(),
            None => progress.unwrap_or_default(),
        };
        [
            task.task_id.clone(),
            task.kind.clone(),
            or_dash(&task.subject),
            task.state.clone(),
            or_dash(&task.node),
            output::ago(task.started_unix_ms),
            took(task),
            or_dash(note.lines().next().unwrap_or_default()),
        ]
    });
    output::columns(["TASK", "KIND", "SUBJECT", "STATE", "NODE", "STARTED", "TOOK", "NOTE"], rows)
}

fn task_table(task: &v1::Task) -> String {
    output::fields([
        ("task", task.task_id.clone()),
        ("kind", task.kind.clone()),
        ("subject", task.subject.clone()),
        ("state", task.state.clone()),
        ("node", task.node.clone()),
        ("user", task.user.clone()),
        ("started", output::ago(task.started_unix_ms)),
        ("took", took(task)),
        ("progress", task.progress.as_ref().map(|p| p.text.clone()).unwrap_or_default()),
        ("reason", task.reason.clone()),
        ("error", task.error.clone()),
        ("result", task.result.clone()),
    ])
}
