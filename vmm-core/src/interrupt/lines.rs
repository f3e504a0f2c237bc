//! Interrupt lines that devices share: the 24 GSIs, and the eight PIRQs of the ICH9.
//!
//! A line is high while any of its sources is. A PIRQ drives its own I/O APIC pin, and the ISA IRQ
//! that the guest has routed it to.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::pc::layout::PIRQ_GSI;

const GSIS: usize = 24;
const PIRQS: usize = 8;
/// The ISA IRQs that a PIRQ can be routed to: all but 0, 1, 2, 8 and 13.
const ROUTABLE: u32 = 0xdef8;

struct Levels {
    /// How many sources hold each GSI high, then each PIRQ.
    sources: [u32; GSIS + PIRQS],
    /// The PIRQ route control registers.
    routes: [u8; PIRQS],
    /// What `set` was last told, one bit for each GSI.
    high: u32,
    set: Box<dyn Fn(u32, bool) + Send>,
}

impl Levels {
    fn update(&mut self) {
        let (gsis, pirqs) = self.sources.split_at(GSIS);
        let mut high = 0_u32;
        for (gsi, sources) in gsis.iter().enumerate() {
            high |= u32::from(*sources > 0) << gsi;
        }
        for ((gsi, sources), route) in (PIRQ_GSI..).zip(pirqs).zip(self.routes) {
            if *sources > 0 {
                let isa = if route & 0x80 == 0 { (1 << (route & 0x0f)) & ROUTABLE } else { 0 };
                high |= (1 << gsi) | isa;
            }
        }
        let mut changed = high ^ std::mem::replace(&mut self.high, high);
        while changed != 0 {
            let gsi = changed.trailing_zeros();
            (self.set)(gsi, high & (1 << gsi) != 0);
            changed &= changed - 1;
        }
    }
}

/// All interrupt lines of a machine. Clones are the same lines.
#[derive(Clone)]
pub struct IrqLines(Arc<Mutex<Levels>>);

impl std::fmt::Debug for IrqLines {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IrqLines").finish_non_exhaustive()
    }
}

impl IrqLines {
    /// Lines that report each change of a GSI to `set`.
    pub fn new(set: impl Fn(u32, bool) + Send + 'static) -> Self {
        let (sources, routes) = ([0; GSIS + PIRQS], [0x80; PIRQS]);
        Self(Arc::new(Mutex::new(Levels { sources, routes, high: 0, set: Box::new(set) })))
    }

    /// A new source for an ISA IRQ (0 to 15) or an I/O APIC pin (16 to 23).
    #[must_use]
    pub fn line(&self, gsi: u32) -> IrqLine {
        self.source(gsi as usize % GSIS)
    }

    /// A new source for a PIRQ; 0 is PIRQA.
    pub(crate) fn pirq(&self, pirq: u8) -> IrqLine {
        self.source(GSIS + usize::from(pirq) % PIRQS)
    }

    /// Takes the PIRQ route control registers.
    pub(crate) fn route_pirqs(&self, routes: [u8; PIRQS]) {
        let mut levels = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        levels.routes = routes;
        levels.update();
    }

    fn source(&self, index: usize) -> IrqLine {
        IrqLine(Arc::new(Source { lines: self.clone(), index, high: AtomicBool::new(false) }))
    }
}

#[derive(Debug)]
struct Source {
    lines: IrqLines,
    index: usize,
    /// Changes only while the lines are locked.
    high: AtomicBool,
}

impl Source {
    fn set(&self, high: bool) {
        let mut levels = self.lines.0.lock().unwrap_or_else(PoisonError::into_inner);
        if self.high.swap(high, Ordering::Relaxed) != high {
            let sources = &mut levels.sources[self.index];
            *sources = if high { *sources + 1 } else { *sources - 1 };
            levels.update();
        }
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.set(false);
    }
}

/// One device's hold on a line, for any thread. Clones are the same source; it is lowered when the
/// last is dropped.
#[derive(Debug, Clone)]
pub struct IrqLine(Arc<Source>);

impl IrqLine {
    /// Raises or lowers it. Makes no system call unless the line changes.
    pub fn set(&self, high: bool) {
        self.0.set(high);
    }

    /// Raises and lowers it: an edge-triggered interrupt.
    pub fn pulse(&self) {
        self.set(true);
        self.set(false);
    }

    /// Its GSI. For a PIRQ that is the I/O APIC pin.
    #[must_use]
    pub fn gsi(&self) -> u32 {
        let number = |index: usize| u32::try_from(index).unwrap_or(0);
        let index = self.0.index;
        index.checked_sub(GSIS).map_or(number(index), |pirq| PIRQ_GSI + number(pirq))
    }
}

#[cfg(test)]
mod tests {
    use crate::pc::fake::FakeBoard;

    #[test]
    fn a_shared_line_is_high_until_its_last_source_is_low() {
        let board = FakeBoard::new(1 << 20).unwrap();
        let (first, second) = (board.lines.pirq(4), board.lines.pirq(4));
        first.set(true);
        second.set(true);
        first.set(false);
        assert!(board.is_high(20));
        drop(second);
        assert!(!board.is_high(20));
        assert_eq!(board.edges(20), 1);
    }

    #[test]
    fn a_pirq_follows_its_route_to_an_isa_irq() {
        let board = FakeBoard::new(1 << 20).unwrap();
        let line = board.lines.pirq(0);
        line.set(true);
        for (route, high) in
            [(10, vec![10, 16]), (11, vec![11, 16]), (0x8b, vec![16]), (8, vec![16])]
        {
            board.lines.route_pirqs([route; 8]);
            assert_eq!((0..24).filter(|gsi| board.is_high(*gsi)).collect::<Vec<_>>(), high);
        }
    }
}
