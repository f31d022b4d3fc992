/**
 * Computes the CRC-32 of a concatenation from the CRC-32 of its parts, without reading them. This is
 * zlib's `crc32_combine`, which Node.js does not expose. A CRC is a polynomial over GF(2), and
 * appending n bytes multiplies it by x^(8n). The highest bit holds the coefficient of x^0.
 */
const generatorPolynomial = 0xedb88320;
const xToThe8 = 1 << 23;

/** Returns the CRC-32 of two byte strings in sequence, given their CRCs and the second one's length. */
export function combineCrc32(first: number, second: number, secondLength: number): number {
  let [shifted, power] = [first, xToThe8];
  for (let bits = secondLength; bits > 0; bits >>>= 1) {
    if (bits & 1) shifted = multiplyPolynomials(shifted, power);
    power = multiplyPolynomials(power, power);
  }
  return (shifted ^ second) >>> 0;
}

/** Multiplies modulo the generator polynomial. */
function multiplyPolynomials(a: number, b: number): number {
  let [product, term] = [0, b];
  for (let bits = a | 0; bits !== 0; bits <<= 1) {
    if (bits < 0) product ^= term;
    term = (term >>> 1) ^ (term & 1 ? generatorPolynomial : 0);
  }
  return product;
}
