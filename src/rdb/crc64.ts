/**
 * CRC-64 with the Jones polynomial, which Redis appends to files and payloads. The state is kept in two
 * 32-bit halves, because arithmetic on bigints would allocate memory for every byte.
 */

const reflectedPolynomial = 0x95ac9329ac4bc9b5n;
const table = Array.from({ length: 256 }, (_, byte) => {
  let crc = BigInt(byte);
  for (let bit = 0; bit < 8; bit++) crc = (crc >> 1n) ^ ((crc & 1n) * reflectedPolynomial);
  return crc;
});
const lowTable = Int32Array.from(table, (crc) => Number(BigInt.asIntN(32, crc)));
const highTable = Int32Array.from(table, (crc) => Number(crc >> 32n));

export class Crc64 {
  private low = 0;
  private high = 0;

  update(bytes: Uint8Array): void {
    let { low, high } = this;
    for (let at = 0, { length } = bytes; at < length; at++) {
      const row = (low ^ (bytes[at] ?? 0)) & 0xff;
      low = ((low >>> 8) | (high << 24)) ^ (lowTable[row] ?? 0);
      high = (high >>> 8) ^ (highTable[row] ?? 0);
    }
    [this.low, this.high] = [low, high];
  }

  /** Returns the checksum of the bytes so far, in the byte order in which Redis stores it. */
  digest(): Buffer {
    const bytes = Buffer.alloc(8);
    bytes.writeInt32LE(this.low);
    bytes.writeInt32LE(this.high, 4);
    return bytes;
  }
}
