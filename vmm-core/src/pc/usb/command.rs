//! The command ring: slots, and the contexts of devices and endpoints (xHCI 1.2 §4.6, §6.2).

use super::controller::{COMMAND_COMPLETION, Controller, SLOTS, Slot};
use super::endpoint::{Endpoint, HALTED, RUNNING, STOPPED};
use super::ring::{Cursor, Trb, read, whole, write};
use super::transfer::Code;

const ENABLE_SLOT: u32 = 9;
const DISABLE_SLOT: u32 = 10;
const ADDRESS_DEVICE: u32 = 11;
const CONFIGURE_ENDPOINT: u32 = 12;
const EVALUATE_CONTEXT: u32 = 13;
const RESET_ENDPOINT: u32 = 14;
const STOP_ENDPOINT: u32 = 15;
const SET_DEQUEUE: u32 = 16;
const RESET_DEVICE: u32 = 17;
const NO_OP: u32 = 23;

/// Block Set Address Request, or Deconfigure.
const OPTION: u32 = 1 << 9;

const DEFAULT: u32 = 1;
const ADDRESSED: u32 = 2;
const CONFIGURED: u32 = 3;

/// Flags for all endpoints but the default control endpoint.
const DATA_ENDPOINTS: u32 = !3;
const CONTEXT_ENTRIES: u32 = 0x1f << 27;

type Context = [u32; 8];

/// The address of a context in an array of them.
pub(super) fn context_at(array: u64, index: u8) -> u64 {
    array.saturating_add(32 * u64::from(index))
}

impl Controller {
    pub(super) fn run_commands(&mut self) {
        while self.is_working()
            && let Some(trb) = self.state.commands.peek(&self.memory, &mut self.budget)
        {
            let address = self.state.commands.address;
            self.state.commands.advance();
            let mut slot = trb.control.to_le_bytes()[3];
            let code = self.execute(trb, &mut slot).err().unwrap_or(Code::Success);
            self.post(Trb::event(COMMAND_COMPLETION, address, code, slot));
            // A command may copy 32 contexts.
            self.budget = self.budget.saturating_sub(16);
        }
    }

    fn execute(&mut self, trb: Trb, slot: &mut u8) -> Result<(), Code> {
        let (id, input) = (*slot, trb.parameter & !0xf);
        match trb.kind() {
            NO_OP => Ok(()),
            ENABLE_SLOT => {
                let free = (1..=SLOTS).find(|id| !self.state.slots.contains_key(id));
                *slot = free.ok_or(Code::NoSlots)?;
                self.state.slots.insert(*slot, Slot::default());
                Ok(())
            }
            DISABLE_SLOT..=RESET_DEVICE if !self.state.slots.contains_key(&id) => {
                Err(Code::SlotNotEnabled)
            }
            // It writes no context: the driver may have freed them.
            DISABLE_SLOT => {
                self.drop_endpoints(id, u32::MAX);
                self.state.slots.remove(&id);
                Ok(())
            }
            ADDRESS_DEVICE => self.address_device(id, input, trb.has(OPTION)),
            CONFIGURE_ENDPOINT if trb.has(OPTION) => {
                self.deconfigure(id, ADDRESSED << 27 | u32::from(id))
            }
            CONFIGURE_ENDPOINT => self.configure(id, input),
            EVALUATE_CONTEXT => self.evaluate(id, input),
            RESET_ENDPOINT..=SET_DEQUEUE => self.endpoint_command(id, trb),
            RESET_DEVICE => self.deconfigure(id, DEFAULT << 27),
            _ => Err(Code::TrbError),
        }
    }

    fn context(&self, array: u64, index: u8) -> Result<Context, Code> {
        read(&self.memory, context_at(array, index)).ok_or(Code::ParameterError)
    }

    /// The address of an addressed slot's device context.
    fn output(&self, id: u8) -> Result<u64, Code> {
        let slot = self.state.slots.get(&id).filter(|slot| slot.port != 0);
        slot.map(|slot| slot.context).ok_or(Code::ContextStateError)
    }

    fn address_device(&mut self, id: u8, input: u64, keeps_default: bool) -> Result<(), Code> {
        let (mut slot, control) = (self.context(input, 1)?, self.context(input, 2)?);
        let entry = read(&self.memory, self.state.contexts.saturating_add(8 * u64::from(id)));
        let [low, high] = entry.ok_or(Code::ParameterError)?;
        let (context, port) = (whole(low, high) & !0x3f, slot[1].to_le_bytes()[2]);
        let is_behind_hub = slot[0] & 0xf_ffff != 0;
        if is_behind_hub || !self.port(port).is_some_and(|port| port.is_connected()) {
            return Err(Code::TransactionError);
        }
        self.drop_endpoints(id, u32::MAX);
        self.state.slots.insert(id, Slot { port, context, ..Slot::default() });
        slot[3] = if keeps_default { DEFAULT << 27 } else { ADDRESSED << 27 | u32::from(id) };
        write(&self.memory, context, &slot);
        self.add_endpoint(id, 1, control);
        Ok(())
    }

    fn add_endpoint(&mut self, id: u8, index: u8, mut context: Context) {
        let Some(slot) = self.state.slots.get_mut(&id) else { return };
        context[0] = context[0] & !7 | RUNNING;
        write(&self.memory, context_at(slot.context, index), &context);
        let (kind, cursor) = (context[1] >> 3 & 7, Cursor::of(whole(context[2], context[3])));
        slot.endpoints.insert(index, Endpoint { state: RUNNING, kind, cursor });
    }

    /// Disables the endpoints of these flags, also in the device context.
    fn disable_endpoints(&mut self, id: u8, flags: u32) {
        for index in (2..32_u8).filter(|index| flags >> *index & 1 != 0) {
            self.set_endpoint_state((id, index), 0);
        }
        self.drop_endpoints(id, flags & DATA_ENDPOINTS);
    }

    /// Leaves only the default control endpoint. `state` is the slot context's fourth word.
    fn deconfigure(&mut self, id: u8, state: u32) -> Result<(), Code> {
        let output = self.output(id)?;
        let mut slot = self.context(output, 0)?;
        self.disable_endpoints(id, DATA_ENDPOINTS);
        (slot[0], slot[3]) = (slot[0] & !CONTEXT_ENTRIES | 1 << 27, state);
        write(&self.memory, output, &slot);
        Ok(())
    }

    fn configure(&mut self, id: u8, input: u64) -> Result<(), Code> {
        let output = self.output(id)?;
        let [dropped, added, ..] = self.context(input, 0)?;
        let (mut slot, wanted) = (self.context(output, 0)?, self.context(input, 1)?);
        let mut contexts = Vec::new();
        for index in (2..32_u8).filter(|index| added >> *index & 1 != 0) {
            let context = self.context(input, index + 1)?;
            let is_isochronous = context[1] >> 3 & 3 == 1;
            // Default interface settings have isochronous endpoints with a packet size of 0.
            if is_isochronous && context[1] >> 16 != 0 {
                return Err(Code::BandwidthError);
            }
            let has_streams = context[0] >> 10 & 0x1f != 0;
            if has_streams {
                return Err(Code::ParameterError);
            }
            contexts.push((index, context));
        }
        self.disable_endpoints(id, dropped | added);
        for (index, context) in contexts {
            self.add_endpoint(id, index, context);
        }
        let last = self.state.slots.get(&id).and_then(|slot| slot.endpoints.keys().last().copied());
        let state = if last > Some(1) { CONFIGURED } else { ADDRESSED };
        slot[0] = slot[0] & !CONTEXT_ENTRIES | wanted[0] & CONTEXT_ENTRIES;
        slot[3] = state << 27 | u32::from(id);
        write(&self.memory, output, &slot);
        Ok(())
    }

    /// Takes the slot's exit latency and the control endpoint's packet size.
    fn evaluate(&mut self, id: u8, input: u64) -> Result<(), Code> {
        let (output, added) = (self.output(id)?, self.context(input, 0)?[1]);
        for (index, mask) in [(0_u8, 0xffff_u32), (1, 0xffff_0000)] {
            if added >> index & 1 != 0 {
                let mut context = self.context(output, index)?;
                context[1] = context[1] & !mask | self.context(input, index + 1)?[1] & mask;
                write(&self.memory, context_at(output, index), &context);
            }
        }
        Ok(())
    }

    fn endpoint_command(&mut self, id: u8, trb: Trb) -> Result<(), Code> {
        let key = (id, trb.control.to_le_bytes()[2] & 0x1f);
        let endpoint = self.endpoint(key).ok_or(Code::ContextStateError)?;
        match (trb.kind(), endpoint.state) {
            (RESET_ENDPOINT, HALTED) | (STOP_ENDPOINT, STOPPED) => {}
            (STOP_ENDPOINT, RUNNING) => self.report_stop(key),
            (SET_DEQUEUE, STOPPED) => {
                endpoint.cursor = Cursor::of(trb.parameter);
                self.cancel(key);
            }
            _ => return Err(Code::ContextStateError),
        }
        self.set_endpoint_state(key, STOPPED);
        Ok(())
    }
}
