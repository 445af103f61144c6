//! Runs a parsed subcommand. Those that run or install a node are in `service`.

use super::administration::{cluster, fence, kv, node, raft, replica};
use super::changed;
use super::definitions::target::{CheckCommand, InitCommand};
use super::definitions::{apply, check, edit, import, init, new, offline, revisions, show, sync};
use super::everyday::{exec, halt_all, here, logs, maintenance, reload, rollout, run, several, status, stop, switch};
use super::exit::Failed;
use super::grammar::{Command, GlobalOptions, RaftCommand};
use super::installation::manual;
use super::monitoring::{doctor, history, plan, top, ui};
use super::print::Out;
use super::testing::{drill, notify, tune};
use crate::package::json_schema::json_schema;

pub(super) async fn dispatch(options: &GlobalOptions, out: &Out, command: &Command) -> Result<(), Failed> {
    // These can finish without a mutating request, from which all others get `changed`.
    if matches!(command, Command::Init(_) | Command::Edit(_) | Command::Apply(_) | Command::Raft(RaftCommand::Add(_))) {
        changed::note(false);
    }
    // A subcommand that needs no agent must not fail because of the client configuration.
    let client = || options.api_client();
    match command {
        Command::New(verb) => new::new(options, out, verb).await,
        Command::Init(verb) => run_init(options, out, verb).await,
        Command::Check(verb) => run_check(options, out, verb).await,
        Command::List => show::list(&client()?, out).await,
        Command::Show(verb) if verb.revisions || verb.revision.is_some() => {
            revisions::show(&client()?, out, verb).await
        }
        Command::Show(verb) => show::show(&client()?, out, verb).await,
        Command::Edit(verb) => edit::edit(&client()?, out, verb).await,
        Command::Apply(verb) => apply::apply(&client()?, out, verb).await,
        Command::Delete(verb) => init::delete(&client()?, out, verb).await,
        Command::Import(verb) => import::import(out, verb),

        Command::Run(verb) => several::run(&client()?, out, verb).await,
        Command::Stop(verb) => stop::stop(&client()?, out, verb).await,
        Command::Halt(verb) if verb.all => halt_all::halt_all(&client()?, out, verb).await,
        Command::Halt(verb) => several::halt(&client()?, out, verb).await,
        Command::Move(verb) => switch::switch(&client()?, out, verb).await,
        Command::Restart(verb) => rollout::restart(&client()?, out, verb).await,
        Command::Sync(verb) => sync::sync(&client()?, out, verb).await,
        Command::Reload(verb) => reload::reload(&client()?, out, verb).await,
        Command::Exec(verb) => exec::exec(&client()?, verb).await,
        Command::Clear(verb) => run::clear(&client()?, out, verb).await,
        Command::Status(verb) => match &verb.package {
            Some(package) if verb.here => here::here(options, out, package).await,
            package => status::status(&client()?, out, package.as_ref()).await,
        },
        Command::Logs(verb) => logs::logs(&client()?, out, verb).await,
        Command::Maintenance(verb) => maintenance::maintenance(&client()?, out, verb).await,

        Command::Top => top::top(&client()?, out).await,
        Command::Ui(verb) => ui::ui(&client()?, out, verb).await,
        Command::History(verb) if verb.changes => history::changes(&client()?, out, verb).await,
        Command::History(verb) => history::history(&client()?, out, verb).await,
        Command::Why(verb) => plan::why(&client()?, out, verb).await,
        Command::Plan(verb) => plan::plan(&client()?, out, verb).await,
        Command::Doctor(verb) => doctor::doctor(&client()?, out, verb).await,

        Command::Cluster(verb) => cluster::cluster(&client()?, out, verb).await,
        Command::Node(verb) => node::node(&client()?, out, verb).await,
        Command::Replica(verb) => replica::replica(&client()?, out, verb).await,
        Command::Fence(verb) => fence::fence(&client()?, out, verb).await,
        Command::Raft(verb) => raft::raft(&client()?, out, verb).await,
        Command::Kv(verb) => kv::kv(&client()?, out, verb).await,

        Command::Drill(verb) => drill::drill(&client()?, out, verb).await,
        Command::Tune(verb) => tune::tune(&client()?, out, verb).await,
        Command::Notify(verb) => notify::notify(&client()?, out, verb).await,

        Command::Completions(verb) => manual::completions(verb),

        Command::Agent(_)
        | Command::Demo(_)
        | Command::Serve(_)
        | Command::Witness(_)
        | Command::FirstBoot(_)
        | Command::Setup(_) => Err(Failed::usage("this subcommand cannot be sent to an agent".to_owned())),
    }
}

async fn run_init(options: &GlobalOptions, out: &Out, verb: &InitCommand) -> Result<(), Failed> {
    let args = verb.resolve()?;
    let client = options.api_client()?;
    match verb.revision {
        Some(revision) => revisions::restore(&client, out, &args, revision).await,
        None => init::init(&client, out, &args).await,
    }
}

async fn run_check(options: &GlobalOptions, out: &Out, verb: &CheckCommand) -> Result<(), Failed> {
    if let Some(file) = &verb.config {
        return offline::check_configuration(out, file);
    }
    if verb.schema {
        return out.line(&format!("{:#}", json_schema()));
    }
    if verb.offline {
        return offline::check(out, verb.target().paths()?);
    }
    let args = verb.resolve()?;
    check::check(&options.api_client()?, out, &args).await
}
