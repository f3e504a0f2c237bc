//! Commands to a LUN with several paths, of which some may be on standby or in a controller failover.
//!
//! A standby path takes reservation commands but no writes. An inaccessible path takes neither.

use super::scsi::ScsiError;

type Result<T> = std::result::Result<T, ScsiError>;

fn is_passive<T>(result: &Result<T>) -> bool {
    matches!(result, Err(ScsiError::Standby | ScsiError::Inaccessible))
}

/// Sends a command through the first path that takes it.
pub(super) fn through_any<P, T>(paths: &[P], command: impl Fn(&P) -> Result<T>) -> Result<T> {
    let taken = paths.iter().map(command).find(|result| !is_passive(result));
    taken.unwrap_or(Err(ScsiError::Inaccessible))
}

/// Sends a command through every path that takes it. At least one must.
pub(super) fn through_all<P>(paths: &[P], command: impl Fn(&P) -> Result<()>) -> Result<()> {
    let taken = paths.iter().map(command).filter(|result| !is_passive(result));
    taken.reduce(Result::and).unwrap_or(Err(ScsiError::Inaccessible))
}

/// Whether every active path may write, and every standby path could after a failover.
/// Fails if no path is active.
pub(super) fn are_admitted<P>(
    paths: &[P],
    may_write: impl Fn(&P) -> Result<bool>,
    is_registered: impl Fn(&P) -> Result<bool>,
) -> Result<bool> {
    let mut has_active = false;
    for path in paths {
        let admitted = match may_write(path) {
            Err(ScsiError::Standby) => is_registered(path),
            result => result.inspect(|_| has_active = true),
        };
        if !is_passive(&admitted) && !admitted? {
            return Ok(false);
        }
    }
    if has_active { Ok(true) } else { Err(ScsiError::Inaccessible) }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[derive(Clone, Copy)]
    enum State {
        Active,
        Standby,
        Changing,
        Broken,
    }

    struct Port(State, Cell<bool>);

    impl Port {
        fn is_registered(&self) -> Result<bool> {
            match self.0 {
                State::Active | State::Standby => Ok(self.1.get()),
                State::Changing => Err(ScsiError::Inaccessible),
                State::Broken => Err(std::io::Error::other("timeout").into()),
            }
        }

        fn may_write(&self) -> Result<bool> {
            match self.0 {
                State::Standby => Err(ScsiError::Standby),
                _ => self.is_registered(),
            }
        }

        fn register(&self) -> Result<()> {
            self.is_registered().map(|_| self.1.set(true))
        }
    }

    fn admitted(ports: &[Port]) -> Result<bool> {
        are_admitted(ports, Port::may_write, Port::is_registered)
    }

    #[test]
    fn standby_paths_are_registered_and_do_not_fail_the_lun() {
        let states = [State::Changing, State::Standby, State::Active];
        let mut ports = states.map(|state| Port(state, Cell::new(false)));
        assert!(!admitted(&ports).unwrap());
        through_all(&ports, Port::register).unwrap();
        assert_eq!(ports.each_ref().map(|port| port.1.get()), [false, true, true]);
        assert!(admitted(&ports).unwrap());
        assert!(through_any(&ports, Port::is_registered).unwrap());

        ports[0].0 = State::Standby;
        assert!(!admitted(&ports).unwrap(), "a failover to this path would fail the writes");
        through_all(&ports, Port::register).unwrap();
        assert!(admitted(&ports).unwrap());
    }

    #[test]
    fn a_lun_without_an_active_path_or_with_a_broken_one_fails() {
        let ports = |states: [State; 2]| states.map(|state| Port(state, Cell::new(true)));
        assert!(admitted(&ports([State::Standby, State::Changing])).is_err());
        assert!(admitted(&ports([State::Active, State::Broken])).is_err());
        assert!(through_all(&ports([State::Active, State::Broken]), Port::register).is_err());
        assert!(through_all(&ports([State::Changing; 2]), Port::register).is_err());
        assert!(through_any(&ports([State::Changing; 2]), Port::is_registered).is_err());
    }
}
