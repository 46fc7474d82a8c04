//! Compresses one gzip member on several cores.
//!
//! Each piece of the text is compressed independently, and ends on a byte boundary without a final block. So the
//! concatenated pieces form one deflate stream, as in pigz.

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use flate2::{Compress, Compression, Crc, FlushCompress};

/// A piece is long enough that its thread and its empty dictionary cost little.
const PIECE_LEN: usize = 1 << 20;

/// More threads would only wait for the cluster.
const THREADS_MAX: usize = 8;

/// The last bytes of the empty block that a sync flush writes to reach a byte boundary.
const FLUSH_END: [u8; 4] = [0, 0, 0xff, 0xff];

/// An empty block that ends the stream.
const FINAL_BLOCK: [u8; 2] = [3, 0];

/// Makes the body of a member, and its trailer.
pub(super) struct Deflater {
    text: Vec<u8>,
    under_way: VecDeque<Piece>,
    threads: usize,
    /// Covers the text of the pieces that have been returned.
    crc: Crc,
}

enum Piece {
    InThread(JoinHandle<(Vec<u8>, Crc)>),
    /// No thread could be spawned, so the calling thread has to compress this text.
    Waiting(Arc<Vec<u8>>),
}

impl Deflater {
    pub(super) fn new() -> Self {
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX);
        Self { text: Vec::new(), under_way: VecDeque::new(), threads, crc: Crc::new() }
    }

    /// Adds text, and returns the next compressed bytes. Blocks only while all threads are busy.
    pub(super) fn push(&mut self, text: &[u8]) -> Vec<u8> {
        let mut packed = Vec::new();
        // The line of a long element is cut, so that no thread holds more than two pieces' worth of text.
        for text in text.chunks(PIECE_LEN) {
            self.text.extend_from_slice(text);
            if self.text.len() >= PIECE_LEN {
                if self.under_way.len() >= self.threads {
                    packed.append(&mut self.take_oldest());
                }
                self.start_piece();
            }
        }
        packed
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.start_piece();
        let mut packed = Vec::new();
        while !self.under_way.is_empty() {
            packed.append(&mut self.take_oldest());
        }
        packed.extend(FINAL_BLOCK);
        packed.extend(self.crc.sum().to_le_bytes());
        packed.extend(self.crc.amount().to_le_bytes());
        packed
    }

    fn start_piece(&mut self) {
        let text = Arc::new(std::mem::take(&mut self.text));
        let shared = text.clone();
        let thread = thread::Builder::new().spawn(move || compress(&shared));
        self.under_way.push_back(thread.map_or(Piece::Waiting(text), Piece::InThread));
    }

    fn take_oldest(&mut self) -> Vec<u8> {
        let (packed, crc) = match self.under_way.pop_front() {
            Some(Piece::InThread(thread)) => thread.join().expect("compression does not panic"),
            Some(Piece::Waiting(text)) => compress(&text),
            None => return Vec::new(),
        };
        self.crc.combine(&crc);
        packed
    }
}

fn compress(text: &[u8]) -> (Vec<u8>, Crc) {
    let mut crc = Crc::new();
    crc.update(text);
    // The flush is incomplete if the output fills up. No byte needs more than nine bits, so this capacity is enough.
    let mut packed = Vec::with_capacity(2 * text.len() + 1_024);
    let mut compressor = Compress::new(Compression::fast(), false);
    compressor.compress_vec(text, &mut packed, FlushCompress::Sync).expect("any bytes can be compressed");
    assert!(
        compressor.total_in() == text.len() as u64 && packed.ends_with(&FLUSH_END),
        "the piece is not whole"
    );
    (packed, crc)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::DeflateDecoder;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// The compressor's own buffers fill at other places for each length and alphabet.
    #[test]
    fn pieces_of_any_length_and_entropy_join_into_one_stream() {
        let mut random = StdRng::seed_from_u64(1);
        let mut texts = Vec::new();
        for byte_max in [63, 255] {
            let text = Vec::from_iter((0..130_000).map(|_| random.random_range(0..=byte_max)));
            texts.extend((0..text.len()).step_by(9_000).map(|len| text[..len].to_vec()));
        }
        let mut packed = Vec::from_iter(texts.iter().flat_map(|text: &Vec<u8>| compress(text).0));
        packed.extend(FINAL_BLOCK);
        let mut read = Vec::new();
        DeflateDecoder::new(&packed[..]).read_to_end(&mut read).unwrap();
        assert!(read == texts.concat());
    }
}
