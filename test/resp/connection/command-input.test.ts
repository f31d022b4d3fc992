import { expect } from 'chai';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { CommandInput } from '../../../src/resp/connection/buffers/command-input.js';

describe('the input of a Redis connection', () => {
  it('D280: parses a command with many arguments block by block, however fast it arrives', () => {
    const count = 100_000;
    const input = new CommandInput({
      argumentBytesMax: MiB,
      commandBytesMax: MiB,
      argumentsMax: count,
    });
    const bytes = Buffer.from(`*${count}\r\n${'$1\r\nx\r\n'.repeat(count)}PING\r\n`);
    for (let at = 0; at < bytes.length; at += 64 * KiB)
      input.receive(bytes.subarray(at, at + 64 * KiB));
    let steps = 0;
    for (; !input.hasCommand && !input.isExhausted; steps++) input.advance();
    expect(steps).to.equal(10);
    expect(input.take()).to.have.property('argv').with.lengthOf(count);
    expect(input.take()).to.have.deep.property('argv', [Buffer.from('PING')]);
  });
});
