/**
 * The h2spec cases (github.com/summerwind/h2spec), reimplemented as client steps. Section numbers
 * and order follow h2spec, which uses RFC 7540. Where h2spec allows several reactions, a case
 * expects the one that this server has.
 */
import { expect } from 'chai';
import { ErrorCode, Flag, FrameType, Setting } from '../../../../src/api/http2/frames.js';
import {
  echoServer,
  END,
  frame,
  headers,
  hello,
  RawPeer,
  settings,
  u32,
  WHOLE,
  type EchoServer,
} from '../raw-peer.js';
import { block } from '../verdict.js';

/** A step either sends bytes or waits for a condition and checks it. */
export type Step = Buffer | ((peer: RawPeer, server: EchoServer) => Promise<void> | void);
export type Case = readonly [title: string, ...steps: Step[]];

/**
 * Declares a test for each case. The steps start once the server has acknowledged the client's
 * SETTINGS.
 */
export function describeCases(
  suite: string,
  sections: Readonly<Record<string, readonly Case[]>>,
): void {
  describe(`the lean HTTP/2 server and the ${suite} cases of h2spec`, () => {
    for (const [section, cases] of Object.entries(sections))
      for (const [at, [title, ...steps]] of cases.entries())
        it(`${suite}/${section}/${at + 1}: ${title}`, () => play(steps));
  });
}

async function play(steps: readonly Step[]): Promise<void> {
  const server = await echoServer();
  const peer = await RawPeer.connect(server.port, hello);
  peer.socket.setNoDelay();
  try {
    for (const step of [acknowledges(1), ...steps]) {
      if (Buffer.isBuffer(step)) peer.send(step);
      else await step(peer, server);
    }
  } finally {
    peer.close();
    server.close();
  }
}

export const text = (characters: string): Buffer => Buffer.from(characters);
export const hex = (digits: string): Buffer => Buffer.from(digits.replaceAll(' ', ''), 'hex');
/** The fields of a valid request. */
export const fields = block([]);
/** Returns a complete request on stream 1 with this header block. */
export const request = (...parts: Buffer[]): Buffer =>
  frame(FrameType.HEADERS, WHOLE | END, 1, Buffer.concat(parts));
/** A request whose header block needs a CONTINUATION frame. */
export const unfinished = frame(FrameType.HEADERS, END, 1, fields);
/** A complete request that the service never answers. */
export const hanging = headers(1, '/hang');
export const continuation = (flags: number, streamId = 1): Buffer =>
  frame(FrameType.CONTINUATION, flags, streamId, hex('00 01 78 01 79'));
export const cancel = (streamId = 1, code: number = ErrorCode.CANCEL): Buffer =>
  frame(FrameType.RST_STREAM, 0, streamId, u32(code));
export const grant = (streamId: number, bytes: number): Buffer =>
  frame(FrameType.WINDOW_UPDATE, 0, streamId, u32(bytes));
export const initialWindow = (bytes: number): Buffer =>
  settings([Setting.INITIAL_WINDOW_SIZE, bytes]);
export const dependency = (parent: number, weight = 16): Buffer =>
  Buffer.concat([u32(parent), Buffer.of(weight - 1)]);
export const priority = (streamId: number, parent = 0, weight = 16): Buffer =>
  frame(FrameType.PRIORITY, 0, streamId, dependency(parent, weight));
export const goodbye = (code: number, streamId = 0): Buffer =>
  frame(FrameType.GOAWAY, 0, streamId, Buffer.concat([u32(0), u32(code)]));

/** Sends a PING, and expects its echo as the next PING of the server. */
export function echoesPing(flags = 0, streamId = 0): (peer: RawPeer) => Promise<void> {
  return async (peer) => {
    const count = peer.of(FrameType.PING).length;
    const payload = Buffer.concat([text('ping'), u32(count)]);
    peer.send(frame(FrameType.PING, flags, streamId, payload));
    await peer.until('an echo', () => peer.closed || peer.of(FrameType.PING).length > count);
    expect(peer.goaway).to.equal(undefined);
    expect(peer.of(FrameType.PING)[count]).to.deep.equal({
      type: FrameType.PING,
      flags: Flag.ACK,
      streamId: 0,
      payload,
    });
  };
}

/**
 * Waits for all effects of the earlier frames. This takes two pings, because a PING reply overtakes
 * responses.
 */
async function settle(peer: RawPeer): Promise<void> {
  await echoesPing()(peer);
  await echoesPing()(peer);
}

export async function noError(peer: RawPeer): Promise<void> {
  await settle(peer);
  expect(peer.of(FrameType.RST_STREAM)).to.deep.equal([]);
}

export const beginsWithSettings: Step = (peer) => {
  expect(peer.frames[0]).to.include({ type: FrameType.SETTINGS, flags: 0, streamId: 0 });
};

export function acknowledges(count: number): Step {
  return (peer) =>
    peer.until(
      'acknowledged',
      () => peer.of(FrameType.SETTINGS).filter(({ flags }) => flags === Flag.ACK).length === count,
    );
}

export function answers(body = ''): Step {
  return async (peer) => {
    await noError(peer);
    expect(peer.isAnswered(1)).to.equal(true);
    expect(peer.bodyOf(1).toString()).to.equal(body);
  };
}

/** Expects that exactly this many bytes of the response body have arrived. */
export function hasSent(bytes: number): Step {
  return async (peer) => {
    await noError(peer);
    expect(peer.bodyOf(1).length).to.equal(bytes);
  };
}

/** Expects that the service has received the request with this header field. */
export function delivers(name: string, value: string): Step {
  return async (peer, { service }) => {
    await noError(peer);
    expect(service.lastHead?.fields).to.deep.include({
      name,
      value,
      valid: true,
      isRegular: !name.startsWith(':'),
    });
    expect(peer.isAnswered(1)).to.equal(true);
  };
}

/** Expects that the service sees its RPC cancelled, and that the server sends no reaction. */
export function dropsCall(code: number = ErrorCode.CANCEL): Step {
  return async (peer, { service }) => {
    await noError(peer);
    expect(service.gone).to.deep.equal([[1, code]]);
    expect(peer.isAnswered(1)).to.equal(false);
  };
}

export function resets(code: number, streamId = 1): Step {
  return async (peer) => {
    await settle(peer);
    expect(peer.of(FrameType.RST_STREAM).map((each) => each.streamId)).to.deep.equal([streamId]);
    expect(peer.resetOf(streamId)).to.equal(code);
  };
}

/** Expects the connection to close, after a GOAWAY with this code or without a GOAWAY. */
export function closes(code?: number): (peer: RawPeer) => Promise<void> {
  return async (peer) => {
    await peer.until('the connection ends', () => peer.closed);
    expect(peer.goaway?.code).to.equal(code);
  };
}
