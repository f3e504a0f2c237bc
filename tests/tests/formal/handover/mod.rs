//! A model of the handover record: a migration whose source gives the VM away with one message.
//!
//! One VM migrates once. There are three faults in all, of any kind and at any moment: an agent restarts, a process
//! dies, a node is cut off or hangs, the replication link breaks. The message, the permission to send it and every
//! transaction arrive late or never, and an agent may act on a placement that it read long ago. The guest writes
//! whenever it runs. The disk is a shared or local file, replicated, in Ceph or on a LUN ([`pools`]). Local and replicated
//! disks are also checked with a commit in the pause.
//!
//! The lease is taken from the main model: a node is fenced only after its processes have ended. A node that hangs has
//! no watchdog, and is switched off first if it may run the VM. [`owner::decide`] and [`handover`] decide.

mod pools;

use ha_manager::handover::{self, Message};
use ha_manager::owner::{self, Ended, ProcessState, Step};
use ha_manager::transition::{self, MovedBy};
use proto::record::{Phase, Placement, Requested};
use proto::{Generation, NodeId, VmId};
use stateright::{Checker, HasDiscoveries, Model, Property};

const SOURCE: usize = 0;
const TARGET: usize = 1;
const FAULTS: u8 = 3;

const ONCE: &str = "the VM never runs twice";
const CURRENT: &str = "the VM never runs with stale memory or a stale disk";
const TARGET_FIRST: &str = "after the message, the VM is the target's before it is anybody else's";
const CLOSES: &str = "an open handover can always be closed";
const SPARED: &str = "without a fault, the VM is never restarted";
const WRITABLE: &str = "the storage never refuses the node that runs the VM";
const REACHED: [&str; 4] = [
    "the target runs the VM before it is the owner",
    "the target resumes the VM although the message is lost",
    "the source runs on after a handover that it did not use",
    "the source boots the VM after the target was fenced",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// The source may send the message before the record is committed.
    NoRecord,
    /// A restarted agent closes the handover without first forbidding the message.
    NoRevocation,
    /// The VM of a fenced source is recovered as usual.
    RecoversFromSource,
    /// A source without a process restarts the VM as usual.
    RestartsAtSource,
    /// A message that may not have been sent counts as sent.
    AssumesSent,
    /// A target that hangs is not switched off, because it owns no VM.
    OverlooksTarget,
    /// Local disks are handed over too.
    AnyDisk,
    /// The source records the target's copy as stale while the handover is open.
    WritesAlone,
    /// After a lost link, the task waits for the migration to fail.
    WaitsForFailure,
    /// After a lost link, the task ends the migration whatever its process answers.
    RevokesUnconfirmed,
    /// An owner blocklists or preempts every other node.
    BarsTarget,
    /// A target that boots the VM fences nobody, because it has attached the volume already.
    BootsUnfenced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Disk {
    Shared,
    Local,
    Replicated,
    Ceph,
    Lun,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Starting,
    Started,
    Migrating,
    Open,
    Recovering,
}

/// The placement, in a form that can be hashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Record {
    owner: usize,
    generation: u64,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Doing {
    Runs,
    /// Runs, copies its memory, and will ask for a handover or a commit.
    Copies,
    /// Runs, and may send the message.
    Granted,
    /// The same, paused: the target has the state.
    Paused,
    AwaitsCommit,
    Migrated,
    Receives,
    Complete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Process {
    generation: u64,
    doing: Doing,
    /// Its memory has seen every write to the disk.
    is_current: bool,
}

impl Process {
    fn runs(self) -> bool {
        matches!(self.doing, Doing::Runs | Doing::Copies | Doing::Granted)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Health {
    #[default]
    Well,
    Cut,
    Hung,
    Fenced,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Node {
    health: Health,
    process: Option<Process>,
    /// The placement that its agent has read, and whether that is still the present one.
    read: Option<(Record, bool)>,
    /// A transaction on its way. Every change of the placement voids it.
    proposed: Option<Record>,
    copy_is_stale: bool,
    /// It is blocklisted, or has lost its reservation key.
    is_barred: bool,
    /// A write outlives the lease. Until it lands, the agent does not take the process for gone.
    late_write: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    record: Record,
    nodes: [Node; 2],
    may_migrate: bool,
    /// The migration's task is alive, and keeps the source's reconciler away.
    task: bool,
    /// On their way: the permission, and the message.
    grant: bool,
    message: bool,
    link_lost: bool,
    /// The copy that the volume's record calls stale.
    recorded_stale: Option<usize>,
    faults: u8,
    was_opened: bool,
    was_sent: bool,
    was_received: bool,
    target_has_owned: bool,
    has_booted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Begin,
    Open,
    SendGrant,
    Grant,
    Pause,
    /// The migration fails, and the source runs on. The target does not learn it.
    Fail,
    Send,
    Receive,
    Commit,
    EndTask,
    /// A source that has given the VM away exits.
    Exit,
    Revoke,
    Write(usize),
    Land(usize),
    /// The owner of a running VM attaches the volume again, as after a migration.
    Attach(usize),
    Read(usize),
    Act(usize),
    Apply(usize),
    Expire(usize),
    Fence(usize),
    Recover(usize),
    Return(usize),
    RestartAgent,
    Crash(usize),
    Cut(usize),
    Hang(usize),
    LoseLink,
}

#[derive(Debug)]
struct Handover {
    disk: Disk,
    /// Otherwise the migration commits in its pause.
    hands_over: bool,
    mistake: Option<Mistake>,
    vm_id: VmId,
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

impl State {
    fn doing(&self, node: usize) -> Option<Doing> {
        self.nodes[node].process.map(|process| process.doing)
    }

    /// Changes what a process does, if it does `from`.
    fn turn(&mut self, node: usize, from: &[Doing], to: Doing) -> Option<()> {
        self.nodes[node].process.as_mut().filter(|it| from.contains(&it.doing))?.doing = to;
        Some(())
    }

    fn put(&mut self, record: Record) {
        self.record = record;
        self.was_opened |= record.stage == Stage::Open;
        self.target_has_owned |= record.owner == TARGET;
        for node in &mut self.nodes {
            (node.proposed, node.read) = (None, node.read.map(|(read, _)| (read, false)));
        }
    }

    fn resume_target(&mut self) -> Option<()> {
        self.turn(TARGET, &[Doing::Complete], Doing::Runs)?;
        self.nodes[TARGET].process.as_mut()?.generation += 1;
        Some(())
    }

    fn runs(&self, node: usize) -> bool {
        self.nodes[node].process.is_some_and(Process::runs)
    }
}

impl Handover {
    fn new(disk: Disk, mistake: Option<Mistake>) -> Self {
        let vm_id = serde_json::from_str("\"00000000-0000-4000-8000-000000000007\"").unwrap();
        let hands_over = disk != Disk::Local || mistake == Some(Mistake::AnyDisk);
        Self { disk, hands_over, mistake, vm_id }
    }

    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn placement(&self, record: Record) -> Placement {
        let mut placement = Placement::new(self.vm_id, id(record.owner));
        (placement.ha, placement.requested) = (true, Requested::Started);
        placement.generation = Generation(record.generation);
        match record.stage {
            Stage::Starting => placement.phase = Phase::Starting,
            Stage::Started => placement.phase = Phase::Started,
            Stage::Recovering => placement.phase = Phase::Recovering,
            Stage::Migrating | Stage::Open => {
                transition::begin_migration(&mut placement, id(TARGET), MovedBy::User);
            }
        }
        if record.stage == Stage::Open {
            handover::open(&mut placement, "");
        }
        placement
    }

    /// The record after the real code has changed it.
    fn changed<T>(&self, record: Record, change: impl FnOnce(&mut Placement) -> T) -> Record {
        let mut placement = self.placement(record);
        change(&mut placement);
        let stage = match placement.phase {
            Phase::Starting => Stage::Starting,
            Phase::Started => Stage::Started,
            Phase::Recovering => Stage::Recovering,
            Phase::Migrating { .. } if placement.handed_to().is_some() => Stage::Open,
            Phase::Migrating { .. } => Stage::Migrating,
            phase => unreachable!("nobody asks for {phase:?}"),
        };
        let owner = usize::from(placement.owner == id(TARGET));
        Record { owner, generation: placement.generation.0, stage }
    }

    fn closed(&self, record: Record, message: Message) -> Record {
        let message = if self.makes(Mistake::AssumesSent) { Message::Sent } else { message };
        self.changed(record, |placement| handover::close(placement, message, "", ""))
    }

    fn seen(&self, process: Process) -> owner::Process {
        let state = match process.doing {
            Doing::AwaitsCommit => ProcessState::AwaitingCommit,
            Doing::Migrated => ProcessState::Migrated,
            Doing::Complete => ProcessState::Complete,
            _ => ProcessState::Answers,
        };
        let receives = matches!(process.doing, Doing::Receives | Doing::Complete);
        let generation = Generation(process.generation);
        owner::Process { vm_id: self.vm_id, generation, receives, state }
    }

    /// The reconciler's step.
    fn act(&self, state: &mut State, node: usize) -> Option<()> {
        let (record, is_present) = state.nodes[node].read.take()?;
        let seen = state.nodes[node].process.map(|process| self.seen(process));
        let step =
            owner::decide(id(node), Some(&self.placement(record)), seen.as_ref(), false, true);
        let lost =
            |it: &mut Placement| owner::lost(it, Ended::FromOutside(String::new()), "", None);
        let proposal = match step {
            Step::HandOver if seen.is_none() && self.makes(Mistake::RestartsAtSource) => {
                self.changed(record, lost)
            }
            Step::HandOver => self.closed(record, handover::message(seen.as_ref())),
            Step::MarkLost => self.changed(record, lost),
            Step::MarkStarted => Record { stage: Stage::Started, ..record },
            Step::SettleMigration => {
                if record.stage == Stage::Open && !self.makes(Mistake::NoRevocation) {
                    state.turn(node, &[Doing::Copies, Doing::Granted, Doing::Paused], Doing::Runs);
                }
                self.changed(record, transition::abort_migration)
            }
            _ => {
                self.act_on_process(state, node, step, is_present);
                return Some(());
            }
        };
        if is_present {
            state.nodes[node].proposed = Some(proposal);
        }
        Some(())
    }

    fn act_on_process(&self, state: &mut State, node: usize, step: Step, is_present: bool) {
        match step {
            // A start reads the placement again, and the volume's record.
            Step::Start if is_present && state.recorded_stale != Some(node) => {
                let generation = state.record.generation;
                let process = Process { generation, doing: Doing::Runs, is_current: true };
                (state.nodes[node].process, state.has_booted) = (Some(process), true);
                state.nodes[node].is_barred = false;
                if !(node == TARGET && generation == 2 && self.makes(Mistake::BootsUnfenced)) {
                    self.bar_other(state, node);
                }
            }
            Step::Kill | Step::ResolveCommit { committed: true } => {
                state.nodes[node].process = None
            }
            Step::ResolveCommit { committed: false } => {
                state.turn(node, &[Doing::AwaitsCommit], Doing::Runs);
            }
            Step::RunIncoming => {
                state.resume_target();
            }
            _ => {}
        }
    }

    fn fence(&self, state: &mut State, node: usize) -> Option<()> {
        let (record, here) = (state.record, state.nodes[node]);
        let is_awaited = record.stage == Stage::Open && !self.makes(Mistake::OverlooksTarget);
        match here.health {
            Health::Cut if here.process.is_none() => {}
            Health::Hung if record.owner == node || is_awaited => state.nodes[node].process = None,
            Health::Hung | Health::Fenced => {}
            Health::Cut | Health::Well => return None,
        }
        (state.nodes[node].health, state.nodes[node].read) = (Health::Fenced, None);
        state.task &= node != SOURCE;
        if record.owner != node || record.stage == Stage::Recovering {
            return Some(());
        }
        state.put(match record.stage {
            Stage::Open if !self.makes(Mistake::RecoversFromSource) => {
                self.closed(record, Message::Unknown)
            }
            _ => Record { generation: record.generation + 1, stage: Stage::Recovering, ..record },
        });
        Some(())
    }

    /// What the source's task and the two processes do.
    fn migrate(&self, state: &mut State, event: Event) -> Option<()> {
        let record = state.record;
        let asks = state.task && state.nodes[SOURCE].health == Health::Well;
        let only = |condition: bool| condition.then_some(());
        match event {
            Event::Begin => {
                only(state.may_migrate && state.faults == 0)?;
                state.turn(SOURCE, &[Doing::Runs], Doing::Copies)?;
                state.put(Record { stage: Stage::Migrating, ..record });
                let process = Process { generation: 1, doing: Doing::Receives, is_current: false };
                state.nodes[TARGET].process = Some(process);
                state.nodes.iter_mut().for_each(|node| node.read = None);
                (state.may_migrate, state.task) = (false, true);
            }
            Event::Open => {
                only(asks && self.hands_over && record.stage == Stage::Migrating)?;
                only(state.recorded_stale.is_none())?;
                only(state.doing(SOURCE) == Some(Doing::Copies))?;
                state.nodes[SOURCE].proposed = Some(Record { stage: Stage::Open, ..record });
            }
            Event::SendGrant => {
                only(state.task && (state.was_opened || self.makes(Mistake::NoRecord)))?;
                state.grant = true;
            }
            Event::Grant => {
                only(std::mem::take(&mut state.grant))?;
                state.turn(SOURCE, &[Doing::Copies], Doing::Granted);
            }
            Event::Pause => {
                match self.hands_over {
                    true => state.turn(SOURCE, &[Doing::Granted], Doing::Paused)?,
                    false => state.turn(SOURCE, &[Doing::Copies], Doing::AwaitsCommit)?,
                }
                state.turn(TARGET, &[Doing::Receives], Doing::Complete)?;
                state.nodes[TARGET].process.as_mut()?.is_current = true;
                state.nodes[TARGET].copy_is_stale &= self.disk != Disk::Local;
            }
            Event::Fail => {
                only(!state.is_stuck())?;
                state.turn(SOURCE, &[Doing::Copies, Doing::Granted, Doing::Paused], Doing::Runs)?;
            }
            Event::Send => {
                state.turn(SOURCE, &[Doing::Paused], Doing::Migrated)?;
                (state.message, state.was_sent) = (true, true);
            }
            Event::Receive => {
                only(std::mem::take(&mut state.message))?;
                state.was_received = state.resume_target().is_some();
            }
            Event::Commit => {
                let is_current = state.recorded_stale != Some(TARGET);
                let next = match (state.doing(SOURCE).filter(|_| asks)?, record.stage) {
                    (Doing::Migrated, Stage::Open) => self.closed(record, Message::Sent),
                    (Doing::AwaitsCommit, Stage::Migrating) if is_current => {
                        self.changed(record, |it| owner::committed(it, id(TARGET), "", "", ""))
                    }
                    _ => return None,
                };
                state.nodes[SOURCE].proposed = Some(next);
            }
            // The reconciler does what a failed task does last.
            Event::EndTask => {
                only(matches!(state.doing(SOURCE), None | Some(Doing::Runs)))?;
                state.task = false;
            }
            // A failed attempt is given up at once, so this needs the task's commit or a fault.
            Event::Exit => {
                only(state.doing(SOURCE) == Some(Doing::Migrated))?;
                only(state.faults > 0 || record.owner == TARGET)?;
                state.nodes[SOURCE].process = None;
            }
            _ => return None,
        }
        Some(())
    }

    fn happen(&self, state: &mut State, event: Event) -> Option<()> {
        let only = |condition: bool| condition.then_some(());
        let record = state.record;
        let is_well = |node: usize| only(state.nodes[node].health == Health::Well);
        match event {
            Event::Revoke => self.revoke(state)?,
            Event::Write(node) => self.write(state, node)?,
            Event::Land(node) => state.land(node)?,
            Event::Act(node) | Event::Return(node) if state.nodes[node].late_write => return None,
            Event::Attach(node) => {
                is_well(node).and(only(record.owner == node && state.runs(node)))?;
                self.bar_other(state, node);
            }
            Event::Read(node) => {
                is_well(node).and(only(!(state.task && node == SOURCE)))?;
                state.nodes[node].read = Some((record, true));
            }
            Event::Act(node) => self.act(state, node)?,
            Event::Apply(node) => {
                let next = state.nodes[node].proposed?;
                // Opening a handover, and a commit in the pause, need a target that is not fenced.
                let gives = next.stage == Stage::Open || next.owner != record.owner;
                let is_fenced = state.nodes[TARGET].health == Health::Fenced;
                only(!(record.stage == Stage::Migrating && gives && is_fenced))?;
                state.put(next);
            }
            Event::Expire(node) => {
                only(state.nodes[node].health == Health::Cut)?;
                let may_write = self.disk.fences() && state.runs(node);
                state.nodes[node].late_write |= may_write;
                state.nodes[node].process = None;
            }
            Event::Fence(node) => self.fence(state, node)?,
            Event::Recover(node) => {
                let has_disk = match self.disk {
                    Disk::Shared | Disk::Ceph | Disk::Lun => true,
                    Disk::Local => record.owner == node,
                    Disk::Replicated => state.recorded_stale != Some(node),
                };
                is_well(node).and(only(record.stage == Stage::Recovering && has_disk))?;
                let generation = record.generation + 1;
                state.put(Record { owner: node, generation, stage: Stage::Starting });
            }
            Event::Return(node) => {
                let here = &mut state.nodes[node];
                if here.health == Health::Fenced {
                    here.process = None;
                }
                here.health = Health::Well;
            }
            Event::RestartAgent => (state.task, state.nodes[SOURCE].read) = (false, None),
            Event::Crash(node) => state.nodes[node].process = None,
            Event::Cut(node) => {
                is_well(node)?;
                state.nodes[node].health = Health::Cut;
            }
            Event::Hang(node) => {
                is_well(node)?;
                state.nodes[node].health = Health::Hung;
            }
            Event::LoseLink => state.link_lost = self.disk == Disk::Replicated,
            _ => self.migrate(state, event)?,
        }
        Some(())
    }

    /// Whether an open handover ends once the nodes are well, with no message delivered and no fault.
    fn closes(&self, state: &State) -> bool {
        let mut state = state.clone();
        let source = [Event::Read(SOURCE), Event::Act(SOURCE), Event::Apply(SOURCE)];
        let back = [Event::Land(SOURCE), Event::Return(SOURCE)];
        let task = [Event::Revoke, Event::Fail, Event::Commit, Event::EndTask];
        for event in back.into_iter().chain(task).chain(source) {
            self.happen(&mut state, event);
        }
        state.record.stage != Stage::Open
    }
}

impl Model for Handover {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let process = Process { generation: 1, doing: Doing::Runs, is_current: true };
        let source = Node { process: Some(process), ..Node::default() };
        vec![State {
            record: Record { owner: SOURCE, generation: 1, stage: Stage::Started },
            nodes: [source, Node { copy_is_stale: self.disk == Disk::Local, ..Node::default() }],
            may_migrate: true,
            task: false,
            grant: false,
            message: false,
            link_lost: false,
            recorded_stale: None,
            faults: 0,
            was_opened: false,
            was_sent: false,
            was_received: false,
            target_has_owned: false,
            has_booted: false,
        }]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        use Event::*;
        if state.may_migrate {
            return events.push(Begin);
        }
        events.extend([Open, SendGrant, Grant, Pause, Fail, Send, Receive, Commit, EndTask, Exit]);
        events.push(Revoke);
        for node in [SOURCE, TARGET] {
            let ordinary = [Write, Land, Attach, Read, Act, Apply, Expire, Fence, Recover, Return];
            events.extend(ordinary.map(|event| event(node)));
            if state.faults < FAULTS {
                events.extend([Crash(node), Cut(node), Hang(node)]);
            }
        }
        if state.faults < FAULTS {
            events.extend([RestartAgent, LoseLink]);
        }
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        use Event::{Crash, Cut, Hang, LoseLink, RestartAgent};
        let mut next = state.clone();
        self.happen(&mut next, event)?;
        if next == *state {
            return None;
        }
        let is_fault = matches!(event, Crash(_) | Cut(_) | Hang(_) | RestartAgent | LoseLink);
        next.faults += u8::from(is_fault);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let (always, sometimes) = (Property::<Self>::always, Property::<Self>::sometimes);
        vec![
            always(ONCE, |_, state| !(state.runs(SOURCE) && state.runs(TARGET))),
            always(CURRENT, |_, state| {
                let is_stale = |node: &Node| {
                    node.process
                        .is_some_and(|it| it.runs() && (!it.is_current || node.copy_is_stale))
                };
                !state.nodes.iter().any(is_stale)
            }),
            always(TARGET_FIRST, |_, state| {
                !state.was_sent || state.target_has_owned || state.record.stage == Stage::Open
            }),
            always(CLOSES, |model, state| state.record.stage != Stage::Open || model.closes(state)),
            always(WRITABLE, |_, state| {
                ![SOURCE, TARGET].into_iter().any(|it| state.runs(it) && state.nodes[it].is_barred)
            }),
            always(SPARED, |_, state| state.faults > 0 || !state.has_booted),
            sometimes(REACHED[0], |_, state| state.runs(TARGET) && state.record.owner == SOURCE),
            sometimes(REACHED[1], |_, state| {
                state.runs(TARGET) && state.was_sent && !state.was_received && !state.has_booted
            }),
            sometimes(REACHED[2], |_, state| {
                let is_closed = state.was_opened && state.record.stage == Stage::Started;
                is_closed && state.runs(SOURCE) && !state.has_booted
            }),
            sometimes(REACHED[3], |_, state| {
                let is_fenced = state.nodes[TARGET].health == Health::Fenced;
                state.was_received && is_fenced && state.runs(SOURCE)
            }),
        ]
    }
}

fn keeps_its_promises(disk: Disk, hands_over: bool) {
    let checker = Handover { hands_over, ..Handover::new(disk, None) }.checker().spawn_bfs().join();
    println!("{disk:?}: {} states", checker.unique_state_count());
    for promise in [ONCE, CURRENT, TARGET_FIRST, CLOSES, WRITABLE, SPARED] {
        let path = checker.discovery(promise).map(stateright::Path::into_actions);
        assert_eq!(path, None, "{disk:?}: {promise}");
    }
    for name in REACHED {
        assert_eq!(checker.discovery(name).is_some(), hands_over, "{disk:?}: {name}");
    }
}

#[test]
fn a_handover_keeps_its_promises_in_every_reachable_state() {
    keeps_its_promises(Disk::Shared, true);
    keeps_its_promises(Disk::Local, false);
    keeps_its_promises(Disk::Replicated, false);
}

#[test]
fn a_handover_keeps_its_promises_on_block_pools() {
    for disk in [Disk::Replicated, Disk::Ceph, Disk::Lun] {
        keeps_its_promises(disk, true);
    }
}

#[test]
fn mistakes_in_a_handover_are_found() {
    for (mistake, disk, promise) in [
        (Mistake::NoRecord, Disk::Shared, ONCE),
        (Mistake::NoRevocation, Disk::Shared, TARGET_FIRST),
        (Mistake::RecoversFromSource, Disk::Shared, ONCE),
        (Mistake::RestartsAtSource, Disk::Shared, ONCE),
        (Mistake::AssumesSent, Disk::Shared, CURRENT),
        (Mistake::OverlooksTarget, Disk::Shared, ONCE),
        (Mistake::AnyDisk, Disk::Local, CURRENT),
        (Mistake::WritesAlone, Disk::Replicated, CURRENT),
        (Mistake::WaitsForFailure, Disk::Replicated, CLOSES),
        (Mistake::RevokesUnconfirmed, Disk::Replicated, TARGET_FIRST),
        (Mistake::BarsTarget, Disk::Ceph, WRITABLE),
        (Mistake::BarsTarget, Disk::Lun, WRITABLE),
        (Mistake::BootsUnfenced, Disk::Ceph, CURRENT),
        (Mistake::BootsUnfenced, Disk::Lun, CURRENT),
    ] {
        let checker = Handover::new(disk, Some(mistake)).checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([promise].into()));
        let path = checker.spawn_bfs().join().discovery(promise);
        let path = path.map(stateright::Path::into_actions);
        println!("{mistake:?}, {disk:?}: {path:?}");
        assert!(path.is_some(), "{mistake:?} is not noticed with {disk:?}");
    }
}
