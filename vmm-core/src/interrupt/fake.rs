//! A [`Platform`] that records, for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

use super::{InterruptError, MsiVector, Platform};

#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Messages in the order they were sent.
    pub(crate) sent: Vec<(u64, u32)>,
    /// Doorbells by address.
    pub(crate) doorbells: BTreeMap<u64, i32>,
    /// Doorbells in ports, with the value that rings each.
    pub(crate) port_doorbells: BTreeSet<(u64, u16)>,
    /// How often vectors were held that somebody else sends, too.
    pub(crate) holds: u32,
}

#[derive(Debug, Default, Clone)]
pub(crate) struct FakePlatform {
    pub(crate) record: Arc<Mutex<Record>>,
}

impl FakePlatform {
    pub(crate) fn take_sent(&self) -> Vec<(u64, u32)> {
        std::mem::take(&mut self.record.lock().unwrap().sent)
    }
}

#[derive(Debug)]
struct FakeVector {
    route: Option<(u64, u32)>,
    record: Arc<Mutex<Record>>,
    event: EventFd,
    lent: bool,
}

impl MsiVector for FakeVector {
    fn route(&mut self, address: u64, data: u32) -> Result<(), InterruptError> {
        self.route = Some((address, data));
        Ok(())
    }

    fn signal(&self) -> Result<(), InterruptError> {
        if let Some(message) = self.route {
            self.record.lock().unwrap().sent.push(message);
        }
        Ok(())
    }

    fn event(&mut self) -> Result<Option<EventFd>, InterruptError> {
        self.lent = true;
        Ok(Some(self.event.try_clone().unwrap()))
    }

    fn hold(&mut self) -> Result<(), InterruptError> {
        self.record.lock().unwrap().holds += u32::from(self.lent);
        Ok(())
    }
}

impl Platform for FakePlatform {
    fn new_vector(&self) -> Result<Box<dyn MsiVector>, InterruptError> {
        let event = EventFd::new(EFD_NONBLOCK).unwrap();
        let record = self.record.clone();
        Ok(Box::new(FakeVector { route: None, record, event, lent: false }))
    }

    fn add_doorbell(&self, address: u64, event: &EventFd) -> Result<(), InterruptError> {
        use std::os::fd::AsRawFd;
        let mut record = self.record.lock().unwrap();
        assert!(record.doorbells.insert(address, event.as_raw_fd()).is_none());
        Ok(())
    }

    fn remove_doorbell(&self, address: u64, event: &EventFd) -> Result<(), InterruptError> {
        use std::os::fd::AsRawFd;
        let mut record = self.record.lock().unwrap();
        assert_eq!(record.doorbells.remove(&address), Some(event.as_raw_fd()));
        Ok(())
    }

    fn add_port_doorbell(&self, port: u64, value: u16, _: &EventFd) -> Result<(), InterruptError> {
        assert!(self.record.lock().unwrap().port_doorbells.insert((port, value)));
        Ok(())
    }

    fn remove_port_doorbell(
        &self,
        port: u64,
        value: u16,
        _: &EventFd,
    ) -> Result<(), InterruptError> {
        assert!(self.record.lock().unwrap().port_doorbells.remove(&(port, value)));
        Ok(())
    }
}
