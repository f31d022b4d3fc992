/**
 * Decodes HPACK's Huffman code (RFC 7541, appendix B) with a state machine that consumes four bits
 * at a time. The code is canonical, so the tables can be built from the code lengths alone.
 */

/** The code length in bits of each byte value, followed by that of the EOS symbol. */
export const codeLengths: readonly number[] = [
  13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
  28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5,
  6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
  7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6,
  7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23,
  23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22,
  22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22,
  23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27,
  27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25,
  24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];
const endOfStringSymbol = 256;
const noEntry = -1;

interface DecoderTables {
  /**
   * The next state, indexed by `state * 16 + nibble`. It is `noEntry` if the input contains the
   * end-of-string symbol, which is an error.
   */
  readonly next: Int16Array;
  /**
   * The byte completed by this nibble, or `noEntry`. A nibble completes at most one byte, because
   * the shortest code has five bits.
   */
  readonly emits: Int16Array;
  /**
   * Marks the states in which a string may end, namely after up to 7 padding bits that are all
   * ones.
   */
  readonly mayEnd: Uint8Array;
}

/** An inner node of the Huffman tree. A child is a node index, or a leaf stored as `~symbol`. */
type TreeNode = [zero: number, one: number];

function buildTree(): TreeNode[] {
  const symbols = codeLengths.map((length, symbol) => ({ length, symbol }));
  symbols.sort((a, b) => a.length - b.length || a.symbol - b.symbol);
  const nodes: TreeNode[] = [[0, 0]];
  let code = 0;
  let bits = 0;
  for (const { length, symbol } of symbols) {
    // In a canonical code, codes of equal length are consecutive, and longer codes continue from
    // the last shorter one.
    code *= 2 ** (length - bits);
    bits = length;
    let at = 0;
    for (let bit = length - 1; bit > 0; bit--) at = getOrCreateChild(nodes, at, (code >>> bit) & 1);
    const last = nodes[at];
    if (last !== undefined) last[code & 1] = ~symbol;
    code += 1;
  }
  return nodes;
}

/**
 * Returns the index of a node's child, and creates the child if needed. Index 0 is the root, so 0
 * also means "no child".
 */
function getOrCreateChild(nodes: TreeNode[], at: number, bit: number): number {
  const node = nodes[at];
  if (node === undefined) return 0;
  const side = bit === 0 ? 0 : 1;
  if (node[side] === 0) node[side] = nodes.push([0, 0]) - 1;
  return node[side];
}

function buildTables(): DecoderTables {
  const nodes = buildTree();
  const next = new Int16Array(nodes.length * 16);
  const emits = new Int16Array(nodes.length * 16).fill(noEntry);
  for (let entry = 0; entry < next.length; entry++) {
    let at = entry >>> 4;
    for (let bit = 3; bit >= 0 && at !== noEntry; bit--) {
      const child = nodes[at]?.[(entry >>> bit) & 1] ?? 0;
      if (child >= 0) at = child;
      else if (~child === endOfStringSymbol) at = noEntry;
      else {
        emits[entry] = ~child;
        at = 0;
      }
    }
    next[entry] = at;
  }
  const mayEnd = new Uint8Array(nodes.length);
  let at = 0;
  for (let bits = 0; bits <= 7; bits++) {
    mayEnd[at] = 1;
    at = nodes[at]?.[1] ?? 0;
  }
  return { next, emits, mayEnd };
}

const { next, emits, mayEnd } = buildTables();

/**
 * Decodes Huffman-coded bytes to a Latin-1 string, or returns undefined if the code is invalid (RFC
 * 7541, 5.2). The output is at most 8/5 as long as the input.
 */
export function decodeHuffman(bytes: Buffer): string | undefined {
  const out = Buffer.allocUnsafe(Math.floor((bytes.length * 8) / 5));
  let length = 0;
  let state = 0;
  for (let half = 0; half < 2 * bytes.length; half++) {
    const byte = bytes[half >>> 1] ?? 0;
    const entry = state * 16 + ((half & 1) === 0 ? byte >>> 4 : byte & 15);
    const symbol = emits[entry] ?? noEntry;
    if (symbol !== noEntry) out[length++] = symbol;
    state = next[entry] ?? noEntry;
    if (state === noEntry) return undefined;
  }
  return mayEnd[state] === 1 ? out.toString('latin1', 0, length) : undefined;
}
