//! Requests that find no space.

use super::*;

impl Rig {
    /// Submits a request, and waits until it is postponed.
    fn postpone(&mut self, kind: u32, data: &[u8], space: &SpaceWait) {
        self.header(kind, 5);
        self.bench.write(DATA, data);
        let data = (DATA, u32::try_from(data.len()).unwrap(), 0);
        self.bench.push(0, &[(HEADER, 16, 0), data, (STATUS, 1, DESC_WRITE)]);
        wait("a postponed request", || space.full_path().is_some());
        assert_eq!((self.bench.used_index(0), self.bench.read(STATUS, 1)[0]), (0, 0xee));
    }

    fn outcome(&mut self, space: &SpaceWait) -> (u8, u8) {
        self.bench.wait_used(0, 1);
        wait("the end of the wait", || !space.is_waiting());
        (self.bench.read(STATUS, 1)[0], self.on_disk(5))
    }
}

#[test]
fn a_request_that_finds_no_space_outlasts_a_pause_and_is_repeated() {
    let zero_sector_5 = [5_u64, 1].map(u64::to_le_bytes).concat();
    for (kind, data, expected) in [(1, vec![0x77; 512], 0x77), (13, zero_sector_5, 0)] {
        let (mut rig, space) = (Rig::new(false), Arc::default());
        rig.switch_to(Image::full_for_test(&space));
        rig.postpone(kind, &data, &space);
        rig.switch_to(Image::open(rig.file.path(), false).unwrap().for_guest(&space));
        assert_eq!(rig.outcome(&space), (OK, expected));
    }
}

#[test]
fn a_write_waits_out_a_shortage_and_then_needs_the_lease() {
    for (has_lease, expected) in [(true, (OK, 0x77)), (false, (IOERR, 6))] {
        let (mut rig, space) = (Rig::new(false), Arc::default());
        rig.switch_to(Image::open(rig.file.path(), false).unwrap().for_guest(&space));
        space.set_shortage(Some("nearly full".to_owned()));
        rig.postpone(1, &[0x77; 512], &space);
        assert_eq!(rig.on_disk(5), 6);
        if !has_lease {
            rig.gate.close();
        }
        space.set_shortage(None);
        assert_eq!(rig.outcome(&space), expected);
    }
}

#[test]
fn a_reset_drops_a_postponed_request() {
    let (mut rig, space) = (Rig::new(false), Arc::default());
    rig.switch_to(Image::full_for_test(&space));
    rig.postpone(1, &[0x77; 512], &space);
    assert_eq!((rig.device.stop().len(), space.is_waiting()), (1, true));
    rig.device.reset();
    assert!(!space.is_waiting());
}
