//! The public module-level items of `ha_simulator` in the first release. The compiler checks them.
//! If an import fails, restore the old path with a re-export or an alias.

#![allow(unused_imports, deprecated, reason = "the imports are the test")]

use ha_simulator::command::{Command as _, CommandError as _, IoErrors as _};
use ha_simulator::generate::scenario as _;
use ha_simulator::outcome::{
    Kind as _, Line as _, MoveOutcome as _, NodeOutcome as _, Outcome as _, Refusal as _,
    ResourceOutcome as _,
};
use ha_simulator::scenario::{
    Checked as _, Expect as _, ExpectNode as _, ExpectResource as _, Failures as _, NodeSpec as _,
    PolicySpec as _, Request as _, ResourceSpec as _, RuleSpec as _, Scenario as _,
    ScenarioError as _, Step as _, StepSpec as _, Switch as _, UsageSpec as _, When as _,
};
use ha_simulator::shrink::shrink as _;
use ha_simulator::{
    Checked as _, FORMAT as _, Mistake as _, Outcome as _, Scenario as _, ScenarioError as _,
    run as _, run_with as _,
};
