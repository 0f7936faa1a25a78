//! Detects a stream's compression from its magic bytes and decompresses it.
//!
//! Media types are ignored because builders mislabel layers and archives have no media type.

use std::io::{self, BufReader, Read};

use crate::limits::XZ_MEMORY_KIB_MAX;

/// How a stream is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    Plain,
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

impl Compression {
    /// Detects the compression from the first six bytes.
    pub fn detect(head: &[u8]) -> Self {
        match head {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // A zstd stream starts with a regular frame or with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Xz,
            // A plain archive starts with a file name, which could be `BZh1`. So this also checks `1A`, the start of
            // the magic number of bzip2's first block.
            [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', ..] => Self::Bzip2,
            _ => Self::Plain,
        }
    }
}

/// Wraps a stream in the matching decompressor.
pub fn decoder<'a>(source: impl Read + Send + 'a) -> io::Result<Box<dyn Read + Send + 'a>> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, source);
    // The first read may be short, and detection needs six bytes.
    let mut head = Vec::with_capacity(MAGIC_BYTES);
    source.by_ref().take(MAGIC_BYTES as u64).read_to_end(&mut head)?;
    let compression = Compression::detect(&head);
    let whole = io::Cursor::new(head).chain(source);
    Ok(match compression {
        Compression::Plain => Box::new(whole),
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(whole)),
        Compression::Zstd => Box::new(zstd::stream::read::Decoder::with_buffer(whole)?),
        Compression::Xz => Box::new(lzma_rust2::XzReader::new_mem_limit(whole, true, XZ_MEMORY_KIB_MAX)),
        Compression::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(whole)),
    })
}

const MAGIC_BYTES: usize = 6;
const BUFFER_BYTES: usize = 128 << 10;

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// The text `layer`.
    const XZ: &[u8] = b"\xfd\x37\x7a\x58\x5a\x00\x00\x01\x69\x22\xde\x36\x02\x00\x21\x01\x16\x00\x00\x00\x74\x2f\xe5\
        \xa3\x01\x00\x04\x6c\x61\x79\x65\x72\x00\x00\x00\x00\x1a\x21\xdb\xe4\x00\x01\x19\x05\xbc\xe8\
        \xec\xcb\x90\x42\x99\x0d\x01\x00\x00\x00\x00\x01\x59\x5a";

    fn decompress(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        decoder(bytes)?.read_to_end(&mut out)?;
        Ok(out)
    }

    #[test]
    fn each_format_is_decompressed() {
        let text = b"layer ".repeat(1000);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&text).unwrap();
        let gzip = gzip.finish().unwrap();
        // Parallel compressors write several members.
        assert_eq!(
            decompress(&[gzip.clone(), gzip.clone()].concat()).unwrap(),
            text.repeat(2)
        );
        assert_eq!(decompress(&zstd::encode_all(&text[..], 1).unwrap()).unwrap(), text);
        assert_eq!(decompress(&text).unwrap(), text);
        assert_eq!(decompress(b"").unwrap(), b"");
        assert!(decompress(&gzip[..gzip.len() - 9]).is_err());
        let mut bzip2 = Vec::new();
        bzip2::read::BzEncoder::new(&text[..], bzip2::Compression::fast())
            .read_to_end(&mut bzip2)
            .unwrap();
        assert_eq!(decompress(&bzip2.repeat(2)).unwrap(), text.repeat(2));
        assert_eq!(decompress(b"BZh9 is a file name").unwrap(), b"BZh9 is a file name");
        assert_eq!(decompress(&XZ.repeat(2)).unwrap(), b"layerlayer");
        assert!(decompress(&XZ[..XZ.len() - 9]).is_err());
    }

    #[test]
    fn an_xz_stream_cannot_demand_unlimited_memory() {
        // The block header is at 12..24: the dictionary size at 16, and a checksum in the last four bytes.
        let mut stream = XZ.to_vec();
        stream[16] = 36;
        let mut checksum = flate2::Crc::new();
        checksum.update(&stream[12..20]);
        stream[20..24].copy_from_slice(&checksum.sum().to_le_bytes());
        assert_eq!(decompress(&stream).unwrap_err().kind(), io::ErrorKind::OutOfMemory);
    }
}
