//! The legacy interface of a transitional device (virtio 1.2 §4.1.4.10): a header in ports, then the device's
//! configuration.
//!
//! It is a second view of the modern registers and has no state of its own. Its driver knows 32 feature bits and no
//! FEATURES_OK, cannot choose a queue's size, and may change features and queues while the device runs.

use super::layout::{DEVICE, le32};
use super::{Interface, VirtioPci, copy_from};
use crate::virtio::QueueState;
use crate::virtio::common::STATUS_FEATURES_OK;

const DRIVER_FEATURES: u64 = 4;
/// The page frame number of the selected queue.
const QUEUE_ADDRESS: u64 = 8;
const QUEUE_SELECT: u64 = 14;
/// The driver writes a queue's index here, in 16 bits.
pub(super) const QUEUE_NOTIFY: u64 = 16;
const STATUS: u64 = 18;
const ISR: u64 = 19;
/// The header has the two vectors only while MSI-X is enabled.
const CONFIG_VECTOR: u64 = 20;
const QUEUE_VECTOR: u64 = 22;
const HEADER_WITH_VECTORS_BYTES: u64 = 24;

const PAGE_BYTES: u64 = 4096;
const FEATURE_BITS: u64 = 0xffff_ffff;

impl VirtioPci {
    /// Where the device's configuration begins.
    fn legacy_header_bytes(&self) -> u64 {
        let has_vectors = self.signal.with_msix(|msix| msix.is_enabled());
        if has_vectors { HEADER_WITH_VECTORS_BYTES } else { CONFIG_VECTOR }
    }

    pub(super) fn read_legacy(&self, at: u64, data: &mut [u8]) {
        if let Some(at) = at.checked_sub(self.legacy_header_bytes()) {
            return copy_from(&self.device.config(), at, data);
        }
        if at == ISR {
            return copy_from(&[self.signal.take_isr()], 0, data);
        }
        let select = self.common.queue_select;
        let queue = self.common.queues.get(usize::from(select));
        let header: [&[u8]; 9] = [
            &le32(self.offered() & FEATURE_BITS),
            &le32(self.common.driver_features & FEATURE_BITS),
            &le32(queue.map_or(0, |queue| queue.descriptors / PAGE_BYTES)),
            &queue.map_or(0, |queue| queue.size).to_le_bytes(),
            &select.to_le_bytes(),
            &[0, 0],
            &[self.signal.status(), 0],
            &self.signal.config_vector().to_le_bytes(),
            &self.signal.queue_vector(select).to_le_bytes(),
        ];
        copy_from(&header.concat(), at, data);
    }

    pub(super) fn write_legacy(&mut self, at: u64, data: &[u8]) {
        if let Some(at) = at.checked_sub(self.legacy_header_bytes()) {
            return self.write_legacy_config(at, data);
        }
        let mut bytes = [0; 4];
        copy_from(data, 0, &mut bytes);
        let (long, short) = (u32::from_le_bytes(bytes), u16::from_le_bytes([bytes[0], bytes[1]]));
        match at {
            DRIVER_FEATURES if self.signal.status() & STATUS_FEATURES_OK == 0 => {
                let features = u64::from(long) & self.offered();
                self.reconfigure(|it| it.common.driver_features = features);
            }
            // As in QEMU. A driver has no other way to say that it frees a queue's memory.
            QUEUE_ADDRESS if long == 0 => self.reset_device(),
            QUEUE_ADDRESS => self.place_legacy_queue(u64::from(long) * PAGE_BYTES),
            QUEUE_SELECT => self.common.queue_select = short,
            QUEUE_NOTIFY => self.notify(short, Interface::Legacy),
            STATUS => self.write_status(bytes[0], Interface::Legacy),
            CONFIG_VECTOR => self.signal.set_config_vector(short),
            QUEUE_VECTOR => {
                self.signal.set_queue_vector(self.common.queue_select, short);
                self.vectors_changed();
            }
            _ => (),
        }
    }

    /// Enables the selected queue. The available ring follows the descriptors, and the used ring begins with the
    /// next page (virtio 1.2 §2.7.2).
    fn place_legacy_queue(&mut self, descriptors: u64) {
        let index = usize::from(self.common.queue_select);
        let Some(&size) = self.max_sizes.get(index) else { return };
        let available = descriptors + 16 * u64::from(size);
        let queue = QueueState {
            size,
            enabled: true,
            descriptors,
            available,
            used: (available + 6 + 2 * u64::from(size)).next_multiple_of(PAGE_BYTES),
            next_available: 0,
            next_used: 0,
        };
        self.reconfigure(|it| it.common.queues[index] = queue);
    }

    /// Linux and FreeBSD write a byte at a time, but devices take only whole fields, of 8 or 32 bits. So a short
    /// write is also offered as a write of the 32 bits around it.
    fn write_legacy_config(&mut self, at: u64, data: &[u8]) {
        self.write_bar(DEVICE + at, data);
        let (start, inside) = (at - at % 4, usize::try_from(at % 4).unwrap_or(0));
        if data.len() < 4 && inside + data.len() <= 4 {
            let mut field = [0; 4];
            copy_from(&self.device.config(), start, &mut field);
            field[inside..inside + data.len()].copy_from_slice(data);
            self.write_bar(DEVICE + start, &field);
        }
    }
}
