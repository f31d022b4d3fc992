/**
 * Generates Zipfian-distributed numbers as YCSB does. The algorithm is from Gray, Sundaresan,
 * Englert, Baclawski, Weinberger, "Quickly generating billion-record synthetic databases", SIGMOD
 * 1994. Constants and scrambling follow YCSB (Cooper et al., "Benchmarking cloud serving systems
 * with YCSB", SoCC 2010).
 */

/**
 * The skew of the distribution: the item of rank k (from 0) is drawn in proportion to 1 / (k + 1)
 * ** theta.
 */
export const theta = 0.99;
/**
 * The number of ranks that are hashed onto the records. It is the same as in YCSB, so that results
 * are comparable.
 */
const scrambledRankCount = 1e10;
/**
 * The number of terms that `computeZeta` adds exactly. It approximates the rest to within 1e-14.
 */
const exactZetaTerms = 1000;

/**
 * Computes the sum of 1 / k ** theta for k = 1 .. items, using the Euler-Maclaurin formula for the
 * tail.
 */
export function computeZeta(items: number): number {
  const exact = Math.min(items, exactZetaTerms);
  let sum = 0;
  for (let k = 1; k <= exact; k++) sum += k ** -theta;
  if (items <= exactZetaTerms) return sum;
  const [m, n] = [exactZetaTerms, items];
  const integral = (n ** (1 - theta) - m ** (1 - theta)) / (1 - theta);
  const ends = (n ** -theta - m ** -theta) / 2;
  return sum + integral + ends + (theta / 12) * (m ** (-theta - 1) - n ** (-theta - 1));
}

/** Draws ranks from 0 to items - 1; 0 is the most frequent. */
export class Zipfian {
  private readonly random: () => number;
  private itemCount = 0;
  private zetaOfItemCount = 0;
  /** The constant η of Gray's algorithm, precomputed for the current number of items. */
  private eta = 0;

  /** `random` must return numbers in [0, 1). */
  constructor(items: number, random: () => number = Math.random) {
    this.random = random;
    this.resize(items);
  }

  resize(items: number): void {
    if (items === this.itemCount) return;
    this.itemCount = items;
    this.zetaOfItemCount = computeZeta(items);
    this.eta = (1 - (2 / items) ** (1 - theta)) / (1 - computeZeta(2) / this.zetaOfItemCount);
  }

  next(): number {
    const u = this.random();
    const sum = u * this.zetaOfItemCount;
    if (sum < 1) return 0;
    if (sum < 1 + 0.5 ** theta) return 1;
    const rank = Math.floor(this.itemCount * (this.eta * u - this.eta + 1) ** (1 / (1 - theta)));
    return Math.min(rank, this.itemCount - 1);
  }
}

/**
 * Draws record numbers from 0 to `records` - 1, with the popular records scattered over that range.
 */
export class ScrambledZipfian {
  private readonly rankGenerator: Zipfian;
  private readonly recordCount: number;

  constructor(records: number, random: () => number = Math.random) {
    this.rankGenerator = new Zipfian(scrambledRankCount, random);
    this.recordCount = records;
  }

  next(): number {
    return hashRankToRecord(this.rankGenerator.next(), this.recordCount);
  }
}

const fnvOffsetBasis = 0xcbf29ce484222325n;
const fnvPrime = 1099511628211n;

/**
 * Maps a rank to a record number as YCSB does: the absolute value of the FNV-1a hash of its 8
 * little-endian bytes, modulo `records`.
 */
export function hashRankToRecord(rank: number, records: number): number {
  let hash = fnvOffsetBasis;
  let rest = BigInt(rank);
  for (let n = 0; n < 8; n++) {
    hash = BigInt.asUintN(64, (hash ^ (rest & 0xffn)) * fnvPrime);
    rest >>= 8n;
  }
  const signed = BigInt.asIntN(64, hash);
  return Number((signed < 0n ? -signed : signed) % BigInt(records));
}
