import { expect } from 'chai';
import { countDroppedLogLines, LogWriter, type LogLoss } from '../../src/runtime/log-writer.js';

/** Opens a writer on an output that takes `roomBytes` bytes, and then fails with `code`. */
function openWriter(code: string, roomBytes: number, bytesFreedPerPause = 0) {
  const state = { text: '', roomBytes, pausedMs: 0, losses: [] as LogLoss[] };
  const write = (bytes: Uint8Array): number => {
    if (state.roomBytes === 0) throw Object.assign(new Error(code), { code });
    const taken = bytes.subarray(0, state.roomBytes);
    state.text += Buffer.from(taken).toString();
    state.roomBytes -= taken.length;
    return taken.length;
  };
  const pause = (ms: number): void => {
    state.pausedMs += ms;
    state.roomBytes += bytesFreedPerPause;
  };
  return { state, writer: new LogWriter({ write, pause }, (loss) => state.losses.push(loss)) };
}

describe('LogWriter', () => {
  it('drops and counts lines while the disk is full, and resumes on a new line (D792)', () => {
    const before = countDroppedLogLines();
    const { state, writer } = openWriter('ENOSPC', 6);
    for (const line of ['one\n', 'two\n', 'three\n']) writer.write(line);
    state.roomBytes = 100;
    for (const line of ['four\n', 'five\n']) writer.write(line);
    expect(state.text).to.equal('one\ntw\nfour\nfive\n');
    expect(state.losses).to.deep.equal([{ lines: 2, reason: 'ENOSPC' }]);
    expect(countDroppedLogLines() - before).to.equal(2);
  });

  it('loses nothing to a slow reader of a pipe', () => {
    const { state, writer } = openWriter('EAGAIN', 0, 2);
    writer.write('a long line\n');
    expect(state.text).to.equal('a long line\n');
  });

  it('waits only once for a reader that has stalled', () => {
    const { state, writer } = openWriter('EAGAIN', 0);
    for (const line of ['one\n', 'two\n', 'three\n']) writer.write(line);
    expect(state.pausedMs).to.equal(1000);
  });
});
