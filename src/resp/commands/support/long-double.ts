/**
 * Emulates the x87 `long double` that Redis uses for INCRBYFLOAT: a 64-bit mantissa, rounded half
 * to even. With this precision, sums of short decimals print as short decimals: 0.1 + 0.2 gives
 * 0.3.
 */
const precisionBits = 64;
/** Values of 2^16384 or more overflow to infinity. */
const overflowExponent = 16_384;
const fractionDigits = 17;
/** Redis rejects a number whose text has this length or more. */
const textLengthLimit = 5 * 1024;
/**
 * A number whose decimal exponent is beyond this limit would overflow to infinity or underflow to
 * 0.
 */
const decimalExponentMax = 5_000;

export class LongDouble {
  /** The value is mantissa * 2^exponent. */
  private readonly mantissa: bigint;
  private readonly exponent: number;

  private constructor(mantissa: bigint, exponent: number) {
    const excess = bitLength(mantissa) - precisionBits;
    this.mantissa = excess > 0 ? shiftRightRounded(mantissa, excess) : mantissa;
    this.exponent = excess > 0 ? exponent + excess : exponent;
  }

  /** Parses a decimal number. Returns undefined if the text is not a number, or is out of range. */
  static parse(text: string): LongDouble | undefined {
    if (text.length >= textLengthLimit) return undefined;
    const infinite = /^([+-]?)inf(inity)?$/i.exec(text);
    if (infinite !== null) return new LongDouble(infinite[1] === '-' ? -1n : 1n, overflowExponent);
    const parts = /^([+-]?)(?=\.?\d)(\d*)(?:\.(\d*))?(?:e([+-]?\d+))?$/i.exec(text);
    if (parts === null) return undefined;
    const [, sign = '', whole = '', fraction = '', power = '0'] = parts;
    const digits = BigInt(`${whole}${fraction}`);
    if (digits === 0n) return new LongDouble(0n, 0);
    const scale = Number(power) - fraction.length;
    if (Math.abs(scale + String(digits).length) > decimalExponentMax) return undefined;
    const value = LongDouble.fromDecimal(sign === '-' ? -digits : digits, scale);
    return value.isFinite ? value : undefined;
  }

  /** Returns digits * 10^scale, correctly rounded. */
  private static fromDecimal(digits: bigint, scale: number): LongDouble {
    if (scale >= 0) return new LongDouble(digits * 10n ** BigInt(scale), 0);
    const divisor = 10n ** BigInt(-scale);
    const shift = Math.max(0, bitLength(divisor) - bitLength(digits) + precisionBits + 2);
    const dividend = digits << BigInt(shift);
    // A sticky bit records whether the division left a remainder, which correct rounding depends
    // on.
    const rest = dividend % divisor === 0n ? 0n : digits < 0n ? -1n : 1n;
    return new LongDouble((dividend / divisor) * 2n + rest, -shift - 1);
  }

  get isFinite(): boolean {
    return bitLength(this.mantissa) + this.exponent <= overflowExponent;
  }

  /** Returns the sum, or undefined if the sum would be infinite or NaN. */
  plus(other: LongDouble): LongDouble | undefined {
    const exponent = Math.min(this.exponent, other.exponent);
    const [left, right] = [this, other].map(
      (operand) => operand.mantissa << BigInt(operand.exponent - exponent),
    );
    const sum = new LongDouble((left ?? 0n) + (right ?? 0n), exponent);
    return this.isFinite && other.isFinite && sum.isFinite ? sum : undefined;
  }

  /** Formats the number with 17 decimal places, without trailing zeros. */
  toString(): string {
    const scaled = this.mantissa * 10n ** BigInt(fractionDigits);
    const { exponent } = this;
    const units = exponent < 0 ? shiftRightRounded(scaled, -exponent) : scaled << BigInt(exponent);
    const digits = String(units < 0n ? -units : units).padStart(fractionDigits + 1, '0');
    const text = `${digits.slice(0, -fractionDigits)}.${digits.slice(-fractionDigits)}`;
    return `${units < 0n ? '-' : ''}${text.replace(/\.?0+$/, '')}`;
  }
}

function bitLength(value: bigint): number {
  return value === 0n ? 0 : (value < 0n ? -value : value).toString(2).length;
}

/** Returns value / 2^bits, rounded half to even. */
function shiftRightRounded(value: bigint, bits: number): bigint {
  const half = 1n << BigInt(bits - 1);
  const floor = value >> BigInt(bits);
  const rest = value - (floor << BigInt(bits));
  const roundsUp = rest > half || (rest === half && floor % 2n !== 0n);
  return roundsUp ? floor + 1n : floor;
}
