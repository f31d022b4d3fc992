/**
 * Makes a WebAssembly module interruptible by adding a counter to each of its loops, which
 * WebAssembly runtimes call fuel metering. Lua's own hooks run only between Lua instructions, so
 * they cannot stop a script that loops inside a library function such as `string.find`.
 *
 * The binary format is specified at https://webassembly.github.io/spec/core/binary/.
 */

const headerBytes = 8;
const codeSectionId = 10;
const opcodes = { loop: 0x03, branchTable: 0x0e, float32: 0x43, float64: 0x44, last: 0xc4 };

/** Lists the ranges of opcodes that LEB128 operands follow, with the number of those operands. */
const operandCounts: readonly (readonly [first: number, last: number, count: number])[] = [
  [0x02, 0x04, 1], // block, loop, if
  [0x0c, 0x0d, 1], // br, br_if
  [0x10, 0x10, 1], // call
  [0x11, 0x11, 2], // call_indirect
  [0x20, 0x24, 1], // variables
  [0x28, 0x3e, 2], // loads and stores
  [0x3f, 0x42, 1], // memory.size, memory.grow, integer constants
];
const operandCountByOpcode = Uint8Array.from(
  { length: opcodes.last + 1 },
  (_, code) => operandCounts.find(([first, last]) => code >= first && code <= last)?.[2] ?? 0,
);

/**
 * Returns the module with a call to an imported function, of type `() => i32`, after every 1,024
 * loop iterations. That function can throw to interrupt the module.
 */
export function addLoopMeter(module: Uint8Array, functionIndex: number): Uint8Array {
  // The counter is at address 16. Emscripten leaves the first 1,024 bytes of memory unused.
  const address = [0x41, 16];
  const counter = [...address, 0x28, 2, 0];
  const meter = Uint8Array.from(
    [
      [...address, ...counter, 0x41, 1, 0x6a, 0x36, 2, 0], // counter += 1
      [...counter, 0x41, 0xff, 0x07, 0x71, 0x45, 0x04, 0x40], // if ((counter & 1023) === 0)
      [0x10, ...encodeInteger(functionIndex), 0x1a, 0x0b], // call the function
    ].flat(),
  );
  const sections = new Reader(module);
  const parts = [sections.readBytes(headerBytes)];
  while (!sections.isAtEnd) {
    const id = sections.readInteger();
    const content = sections.readBytes(sections.readInteger());
    parts.push(encodeInteger(id));
    parts.push(prefixSize(id === codeSectionId ? meterFunctions(content, meter) : [content]));
  }
  return Buffer.concat(parts);
}

function meterFunctions(section: Uint8Array, meter: Uint8Array): Uint8Array[] {
  const functions = new Reader(section);
  const parts = [encodeInteger(functions.readInteger())];
  while (!functions.isAtEnd)
    parts.push(prefixSize(meterFunction(functions.readBytes(functions.readInteger()), meter)));
  return parts;
}

function meterFunction(body: Uint8Array, meter: Uint8Array): Uint8Array[] {
  const code = new Reader(body);
  // Each declaration of local variables is a count and a type.
  code.skipIntegers(2 * code.readInteger());
  const parts: Uint8Array[] = [];
  let copiedBytes = 0;
  while (!code.isAtEnd) {
    const opcode = code.readByte();
    const operandCount = operandCountByOpcode[opcode];
    if (operandCount === undefined) throw new Error(`unknown WebAssembly opcode ${opcode}`);
    code.skipIntegers(opcode === opcodes.branchTable ? code.readInteger() + 1 : operandCount);
    if (opcode === opcodes.float32) code.offset += 4;
    else if (opcode === opcodes.float64) code.offset += 8;
    else if (opcode === opcodes.loop) {
      parts.push(body.subarray(copiedBytes, code.offset), meter);
      copiedBytes = code.offset;
    }
  }
  return [...parts, body.subarray(copiedBytes)];
}

function prefixSize(parts: readonly Uint8Array[]): Uint8Array {
  const size = parts.reduce((sum, part) => sum + part.length, 0);
  return Buffer.concat([encodeInteger(size), ...parts]);
}

/** Encodes an unsigned integer as LEB128. */
function encodeInteger(value: number): Uint8Array {
  if (value < 0x80) return Uint8Array.of(value);
  return Uint8Array.of((value & 0x7f) | 0x80, ...encodeInteger(value >>> 7));
}

class Reader {
  offset = 0;
  private readonly bytes: Uint8Array;

  constructor(bytes: Uint8Array) {
    this.bytes = bytes;
  }

  get isAtEnd(): boolean {
    return this.offset >= this.bytes.length;
  }

  readByte(): number {
    return this.bytes[this.offset++] ?? 0;
  }

  readBytes(count: number): Uint8Array {
    this.offset += count;
    return this.bytes.subarray(this.offset - count, this.offset);
  }

  /** Reads an unsigned LEB128 integer. */
  readInteger(): number {
    const byte = this.readByte();
    return byte < 0x80 ? byte : byte - 0x80 + 0x80 * this.readInteger();
  }

  skipIntegers(count: number): void {
    for (let at = 0; at < count; at++) this.readInteger();
  }
}
