//! The drive: what a CD-ROM answers to SCSI commands (MMC-6, with SPC-4 for those that all devices have).
//!
//! It has what firmware, boot loaders and operating systems ask to start from a disc and to install from it.
//! The guest can open and close the tray, and the host can change the disc.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use serde::{Deserialize, Serialize};

use crate::virtio::Image;
use crate::virtio::block::SECTOR;

/// Bytes of a disc's block.
pub(super) const BLOCK: u64 = 2048;
/// Blocks of the largest CD (80 minutes, 75 blocks a second); what is longer is a DVD.
const CD_BLOCKS: u32 = 360_000;
/// Blocks before the first one that a disc's times count.
const LEAD_IN: u32 = 150;
/// The number that stands for what is behind the last track.
const LEAD_OUT: u8 = 0xaa;
/// A track of data, in the lead-in's words (MMC-6, table 480).
const DATA_TRACK: u8 = 0x14;

const PROFILE_CD_ROM: u16 = 0x0008;
const PROFILE_DVD_ROM: u16 = 0x0010;
/// The mode page of what a drive can do.
const CAPABILITIES: u8 = 0x2a;
const ALL_PAGES: u8 = 0x3f;

/// Bits of [`Drive::unreported`]: a guest learns of a new disc by a media event, and by a unit attention.
const MEDIA_EVENT: u8 = 1;
const UNIT_ATTENTION: u8 = 2;
pub(super) const DISC_CHANGED: u8 = MEDIA_EVENT | UNIT_ATTENTION;

/// Operation codes.
mod op {
    pub(super) const TEST_UNIT_READY: u8 = 0x00;
    pub(super) const REQUEST_SENSE: u8 = 0x03;
    pub(super) const INQUIRY: u8 = 0x12;
    pub(super) const MODE_SENSE_6: u8 = 0x1a;
    pub(super) const START_STOP_UNIT: u8 = 0x1b;
    pub(super) const PREVENT_REMOVAL: u8 = 0x1e;
    pub(super) const READ_CAPACITY: u8 = 0x25;
    pub(super) const READ_10: u8 = 0x28;
    pub(super) const READ_TOC: u8 = 0x43;
    pub(super) const GET_CONFIGURATION: u8 = 0x46;
    pub(super) const GET_EVENT_STATUS: u8 = 0x4a;
    pub(super) const READ_DISC_INFORMATION: u8 = 0x51;
    pub(super) const MODE_SENSE_10: u8 = 0x5a;
    pub(super) const REPORT_LUNS: u8 = 0xa0;
    pub(super) const READ_12: u8 = 0xa8;
}

/// What comes back with success.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// These bytes, perhaps none.
    Bytes(Vec<u8>),
    /// So many bytes of the image.
    Image { offset: u64, length: u64 },
}

/// Why a command has failed: sense key, additional sense code and its qualifier (SPC-4, 4.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sense(pub(crate) u8, pub(crate) u8, pub(crate) u8);

impl Sense {
    pub(crate) const NONE: Self = Self(0x0, 0x00, 0x00);
    const NO_DISC: Self = Self(0x2, 0x3a, 0x02);
    const EMPTY: Self = Self(0x2, 0x3a, 0x01);
    const NEW_DISC: Self = Self(0x6, 0x28, 0x00);
    pub(crate) const UNREADABLE: Self = Self(0x3, 0x11, 0x00);
    pub(super) const UNKNOWN_COMMAND: Self = Self(0x5, 0x20, 0x00);
    pub(super) const OUT_OF_RANGE: Self = Self(0x5, 0x21, 0x00);
    pub(crate) const INVALID_FIELD: Self = Self(0x5, 0x24, 0x00);

    /// In the fixed format (SPC-4, 4.5.3).
    pub(crate) fn bytes(self) -> [u8; 18] {
        let Self(key, code, qualifier) = self;
        let mut bytes = [0; 18];
        (bytes[0], bytes[2], bytes[7], bytes[12], bytes[13]) = (0x70, key, 10, code, qualifier);
        bytes
    }
}

/// A drive and the disc in it.
#[derive(Debug, Clone)]
pub(crate) struct Drive {
    /// With an empty path, it stands for no disc.
    pub(crate) image: Arc<Image>,
    /// The ways in which the guest has yet to learn that the host changed the disc.
    pub(super) unreported: Arc<AtomicU8>,
    /// The guest has opened the tray: it finds no disc.
    pub(super) ejected: Arc<AtomicBool>,
}

impl Drive {
    pub(super) fn new(image: Image) -> Self {
        Self { image: Arc::new(image), unreported: Arc::default(), ejected: Arc::default() }
    }

    /// Answers a command; what is behind its end counts as zeroes.
    pub(crate) fn answer(&self, command: &[u8]) -> Result<Answer, Sense> {
        let mut bytes = [0; 12];
        for (byte, given) in bytes.iter_mut().zip(command) {
            *byte = *given;
        }
        let two = |at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
        let four = |at: usize| {
            u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let short = |answer: Vec<u8>| Ok(at_most(answer, usize::from(bytes[4])));
        let long = |answer: Vec<u8>| Ok(at_most(answer, usize::from(two(7))));
        // These leave a unit attention pending (SPC-4, 5.14; MMC-6, 4.1.6.1).
        let is_exempt = matches!(
            bytes[0],
            op::INQUIRY
                | op::REPORT_LUNS
                | op::REQUEST_SENSE
                | op::GET_CONFIGURATION
                | op::GET_EVENT_STATUS
        );
        if !is_exempt && self.disc().is_ok() && self.report(UNIT_ATTENTION) {
            return Err(Sense::NEW_DISC);
        }
        match bytes[0] {
            op::TEST_UNIT_READY => self.disc().map(|_| Answer::Bytes(Vec::new())),
            op::REQUEST_SENSE => short(Sense::NONE.bytes().to_vec()),
            // There are no pages of vital product data.
            op::INQUIRY if bytes[1] & 1 != 0 => Err(Sense::INVALID_FIELD),
            op::INQUIRY => Ok(at_most(identity(), usize::from(two(3)))),
            op::MODE_SENSE_6 => short(mode(bytes[2], 4)?),
            op::MODE_SENSE_10 => long(mode(bytes[2], 8)?),
            op::START_STOP_UNIT => {
                // Without the middle bit it is the motor that is meant.
                if let eject @ (0b10 | 0b11) = bytes[4] & 0b11 {
                    self.ejected.store(eject == 0b10, Ordering::Release);
                }
                Ok(Answer::Bytes(Vec::new()))
            }
            // Nobody but the guest opens it.
            op::PREVENT_REMOVAL => Ok(Answer::Bytes(Vec::new())),
            op::READ_CAPACITY => {
                let last = self.disc()?.saturating_sub(1).to_be_bytes();
                Ok(Answer::Bytes([last, [0, 0, 8, 0]].concat()))
            }
            op::READ_10 => self.read(four(2), two(7).into()),
            op::READ_12 => self.read(four(2), four(6)),
            op::READ_TOC => long(contents(self.disc()?, &bytes)?),
            op::GET_CONFIGURATION => long(self.configuration(bytes[1] & 0b11, two(2))),
            op::GET_EVENT_STATUS => long(self.events(&bytes)?),
            op::READ_DISC_INFORMATION => {
                self.disc()?;
                long(disc_information())
            }
            op::REPORT_LUNS => {
                // One of them, number 0.
                let length = usize::try_from(four(6)).unwrap_or(usize::MAX);
                Ok(at_most([vec![0, 0, 0, 8], vec![0; 12]].concat(), length))
            }
            _ => Err(Sense::UNKNOWN_COMMAND),
        }
    }

    /// Whether a change of the disc was still to be reported in this way. It counts as reported now.
    fn report(&self, way: u8) -> bool {
        self.unreported.fetch_and(!way, Ordering::AcqRel) & way != 0
    }

    /// The disc's blocks.
    fn disc(&self) -> Result<u32, Sense> {
        if self.ejected.load(Ordering::Acquire) {
            return Err(Sense::NO_DISC);
        }
        if self.image.path().as_os_str().is_empty() {
            return Err(Sense::EMPTY);
        }
        Ok(u32::try_from(self.image.sectors() * SECTOR / BLOCK).unwrap_or(u32::MAX))
    }

    fn read(&self, first: u32, count: u32) -> Result<Answer, Sense> {
        let disc = self.disc()?;
        match first.checked_add(count) {
            Some(end) if end <= disc => Ok(Answer::Image {
                offset: u64::from(first) * BLOCK,
                length: u64::from(count) * BLOCK,
            }),
            _ => Err(Sense::OUT_OF_RANGE),
        }
    }

    /// What the drive can do, and with the disc that is in it (MMC-6, 5.3 and 6.6).
    fn configuration(&self, which: u8, first: u16) -> Vec<u8> {
        let profile = match self.disc() {
            Err(_) => 0,
            Ok(blocks) if blocks <= CD_BLOCKS => PROFILE_CD_ROM,
            Ok(_) => PROFILE_DVD_ROM,
        };
        let profiles = [PROFILE_DVD_ROM, PROFILE_CD_ROM].into_iter().flat_map(|known| {
            let [high, low] = known.to_be_bytes();
            [high, low, u8::from(known == profile), 0]
        });
        // Number, version and that it is always there, what else there is to say.
        let features: [(u16, u8, Vec<u8>); 3] = [
            (0x0000, 0b0000_0011, profiles.collect()),
            // Core, by SCSI.
            (0x0001, 0b0000_1011, vec![0, 0, 0, 1, 1, 0, 0, 0]),
            // Removable medium, in a tray that can be opened.
            (0x0003, 0b0000_0011, vec![0b0010_1000, 0, 0, 0]),
        ];
        let wanted = |number: u16| if which == 2 { number == first } else { number >= first };
        let mut answer = vec![0; 6];
        answer.extend(profile.to_be_bytes());
        for (number, version, more) in features.into_iter().filter(|feature| wanted(feature.0)) {
            answer.extend(number.to_be_bytes());
            answer.extend([version, length_byte(more.len())]);
            answer.extend(more);
        }
        answer[3] = length_byte(answer.len() - 4);
        answer
    }

    /// Whether there is a disc, and whether the host has changed it (MMC-6, 6.7).
    fn events(&self, command: &[u8; 12]) -> Result<Vec<u8>, Sense> {
        const MEDIA: u8 = 4;
        const NEW_MEDIA: u8 = 2;
        const MEDIA_REMOVAL: u8 = 3;
        if command[1] & 1 == 0 {
            // It would be told when something happens.
            return Err(Sense::INVALID_FIELD);
        }
        if command[4] & 1 << MEDIA == 0 {
            return Ok(vec![0, 0, 0x80, 1 << MEDIA]);
        }
        let (event, state) = match self.disc() {
            Ok(_) => (NEW_MEDIA, 0b10),
            Err(Sense::EMPTY) => (MEDIA_REMOVAL, 0b00),
            Err(_) => (MEDIA_REMOVAL, 0b01),
        };
        let event = if self.report(MEDIA_EVENT) { event } else { 0 };
        Ok(vec![0, 4, MEDIA, 1 << MEDIA, event, state, 0, 0])
    }
}

fn at_most(mut answer: Vec<u8>, length: usize) -> Answer {
    answer.truncate(length);
    Answer::Bytes(answer)
}

fn length_byte(length: usize) -> u8 {
    u8::try_from(length).unwrap_or(u8::MAX)
}

/// The standard INQUIRY data (SPC-4, 6.6.2): a drive with a removable medium, by SPC-3.
fn identity() -> Vec<u8> {
    [&[0x05, 0x80, 0x05, 0x02, 31, 0, 0, 0], b"HOLDFAST".as_slice(), b"CD-ROM          ", b"1   "]
        .concat()
}

/// A mode page behind a header of 4 or 8 bytes.
fn mode(page: u8, header: usize) -> Result<Vec<u8>, Sense> {
    if !matches!(page & 0x3f, CAPABILITIES | ALL_PAGES) {
        return Err(Sense::INVALID_FIELD);
    }
    let mut answer = vec![0; header];
    // It reads CD-R, CD-RW and DVD-ROM, in all their forms, and opens its tray.
    answer.extend([CAPABILITIES, 18, 0b1011, 0, 0b0111_0000, 0, 0b0010_1000]);
    answer.resize(header + 20, 0);
    // The length does not count itself: one byte of the short header, two of the long one.
    answer[header / 8] = length_byte(answer.len() - header / 4);
    Ok(answer)
}

/// The table of contents: one session with one track of data (MMC-6, 6.25).
fn contents(blocks: u32, command: &[u8; 12]) -> Result<Vec<u8>, Sense> {
    let at = |block: u32| {
        if command[1] & 0b10 == 0 {
            return block.to_be_bytes();
        }
        // Minutes, seconds and blocks; a DVD has more than fit.
        let time = block.saturating_add(LEAD_IN);
        let minutes = u8::try_from(time / 75 / 60).unwrap_or(u8::MAX);
        let rest = |value: u32| u8::try_from(value).unwrap_or(0);
        [0, minutes, rest(time / 75 % 60), rest(time % 75)]
    };
    let track = |number: u8, block: u32| [[0, DATA_TRACK, number, 0], at(block)].concat();
    let (first, lead_out) = (track(1, 0), track(LEAD_OUT, blocks));
    let tracks = match (command[2] & 0x0f, command[6]) {
        (0, 0 | 1) => [first, lead_out].concat(),
        (0, LEAD_OUT) => lead_out,
        // Where the last session begins.
        (1, _) => first,
        _ => return Err(Sense::INVALID_FIELD),
    };
    let mut answer = vec![0, length_byte(tracks.len() + 2), 1, 1];
    answer.extend(tracks);
    Ok(answer)
}

/// One session with one track, and nothing can be added (MMC-6, 6.21).
fn disc_information() -> Vec<u8> {
    let mut answer = vec![0, 32, 0b1110, 1, 1, 1, 1, 0b0010_0000];
    answer.resize(34, 0);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drive(blocks: u64) -> Drive {
        let file = tempfile::tempfile().unwrap();
        file.set_len(blocks * BLOCK).unwrap();
        let image = Image::from_file(file, std::path::Path::new("disc"), true).unwrap();
        Drive::new(image)
    }

    fn bytes(drive: &Drive, command: &[u8]) -> Vec<u8> {
        match drive.answer(command).unwrap() {
            Answer::Bytes(bytes) => bytes,
            image @ Answer::Image { .. } => panic!("{image:?}"),
        }
    }

    #[test]
    fn it_is_a_cd_rom_and_answers_no_more_than_was_asked_for() {
        let drive = drive(300);
        let identity = bytes(&drive, &[op::INQUIRY, 0, 0, 0, 96]);
        assert_eq!((identity.len(), identity[0], identity[4]), (36, 5, 31));
        assert_eq!(bytes(&drive, &[op::INQUIRY, 0, 0, 0, 5]), identity[..5]);
        assert_eq!(drive.answer(&[op::INQUIRY, 1, 0x80, 0, 96]), Err(Sense::INVALID_FIELD));
        assert_eq!(bytes(&drive, &[op::READ_CAPACITY]), [0, 0, 1, 43, 0, 0, 8, 0]);
        assert_eq!(bytes(&drive, &[op::REQUEST_SENSE, 0, 0, 0, 3]), [0x70, 0, 0]);
        assert_eq!(drive.answer(&[0xff]), Err(Sense::UNKNOWN_COMMAND));
        assert_eq!(drive.answer(&[]), Ok(Answer::Bytes(Vec::new())), "zeroes: is it ready");
    }

    /// Each answer that says how long it is says so rightly, whatever is asked for.
    #[test]
    fn lengths_are_right() {
        let drive = drive(400_000);
        let two = |answer: &[u8]| usize::from(u16::from_be_bytes([answer[0], answer[1]]));
        let with = |command: &[u8]| {
            let mut whole = [0; 12];
            whole[..command.len()].copy_from_slice(command);
            whole[7..9].fill(0xff);
            bytes(&drive, &whole)
        };
        for command in [
            vec![op::MODE_SENSE_10, 0, CAPABILITIES],
            vec![op::READ_TOC],
            vec![op::READ_TOC, 0b10, 0, 0, 0, 0, LEAD_OUT],
            vec![op::READ_TOC, 0, 1],
            vec![op::READ_DISC_INFORMATION],
        ] {
            let answer = with(&command);
            assert_eq!(two(&answer), answer.len() - 2, "{command:?}");
        }
        let mode = bytes(&drive, &[op::MODE_SENSE_6, 0, ALL_PAGES, 0, 0xff]);
        assert_eq!((usize::from(mode[0]), mode[4]), (mode.len() - 1, CAPABILITIES));
        for (which, first, features) in [(0, 0, 3), (0, 1, 2), (2, 1, 1), (2, 9, 0)] {
            let answer = with(&[op::GET_CONFIGURATION, which, 0, first]);
            assert_eq!(usize::from(answer[3]), answer.len() - 4);
            assert_eq!(answer[6..8], PROFILE_DVD_ROM.to_be_bytes());
            let (mut at, mut count) = (8, 0);
            while at < answer.len() {
                (at, count) = (at + 4 + usize::from(answer[at + 3]), count + 1);
            }
            assert_eq!((at, count), (answer.len(), features));
        }
        assert_eq!(with(&[op::GET_EVENT_STATUS, 1, 0, 0, 0x10]), [0, 4, 4, 0x10, 0, 2, 0, 0]);
    }

    #[test]
    fn only_blocks_of_the_disc_are_read() {
        let drive = drive(10);
        let read = |first: u32, count: u8| {
            let [a, b, c, d] = first.to_be_bytes();
            drive.answer(&[op::READ_10, 0, a, b, c, d, 0, 0, count])
        };
        assert_eq!(read(8, 2), Ok(Answer::Image { offset: 8 * BLOCK, length: 2 * BLOCK }));
        assert_eq!(read(10, 0), Ok(Answer::Image { offset: 10 * BLOCK, length: 0 }));
        assert_eq!(read(9, 2), Err(Sense::OUT_OF_RANGE));
        assert_eq!(read(u32::MAX, 2), Err(Sense::OUT_OF_RANGE));
        let all = [op::READ_12, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];
        assert_eq!(drive.answer(&all), Err(Sense::OUT_OF_RANGE));
    }

    #[test]
    fn the_guest_opens_and_closes_the_tray() {
        let drive = drive(10);
        let tray = |bits| drive.answer(&[op::START_STOP_UNIT, 0, 0, 0, bits]).unwrap();
        tray(0b00);
        assert!(drive.answer(&[op::TEST_UNIT_READY]).is_ok());
        tray(0b10);
        for command in [op::TEST_UNIT_READY, op::READ_CAPACITY, op::READ_10, op::READ_TOC] {
            assert_eq!(drive.answer(&[command]), Err(Sense::NO_DISC));
        }
        assert_eq!(bytes(&drive, &[op::GET_EVENT_STATUS, 1, 0, 0, 0x10, 0, 0, 0, 8])[5], 1);
        tray(0b11);
        assert!(drive.answer(&[op::READ_10]).is_ok());
    }

    #[test]
    fn times_of_a_disc_count_from_its_lead_in() {
        let command = [op::READ_TOC, 0b10, 0, 0, 0, 0, LEAD_OUT, 0, 0, 0, 0, 0];
        assert_eq!(contents(0, &command).unwrap()[8..], [0, 0, 2, 0]);
        assert_eq!(contents(CD_BLOCKS - 150, &command).unwrap()[8..], [0, 80, 0, 0]);
        assert_eq!(contents(u32::MAX, &command).unwrap()[9], u8::MAX);
    }
}
