/** The limits on the memory and work that a peer can demand from one HTTP/2 connection. */
import type { Rate } from '../../runtime/token-bucket.js';
import { Setting, settingsFrame, windowDefault, windowUpdateFrame } from './frames.js';

export interface Http2Limits {
  /** The maximum number of concurrent streams. Further streams get REFUSED_STREAM. */
  readonly streamsMax: number;
  /**
   * The receive window for request bodies on one stream. `connectionWindowBytes` covers all streams
   * together.
   */
  readonly streamWindowBytes: number;
  readonly connectionWindowBytes: number;
  /** The limit on the decoded headers of one request (SETTINGS_MAX_HEADER_LIST_SIZE). */
  readonly headerListBytesMax: number;
  /**
   * The limit on an encoded header block, including its CONTINUATION frames. `continuationsMax`
   * limits their number.
   */
  readonly headerBlockBytesMax: number;
  readonly continuationsMax: number;
  /**
   * The maximum number of control frames, such as acknowledgements and resets, queued for a peer
   * that does not read.
   */
  readonly controlFramesMax: number;
  /**
   * The rate limit for streams that the peer resets, or that fail through its fault, before they
   * are answered. It guards against rapid-reset attacks.
   */
  readonly resets: Rate;
  /**
   * The rate limit for frames that carry no request data: empty DATA, PRIORITY and unknown types,
   * and also SETTINGS, which affect every stream.
   */
  readonly idleFrames: Rate;
  /** How long a new connection may take to send its preface. */
  readonly prefaceMsMax: number;
  /** The longest wait between the two GOAWAY frames of a graceful shutdown. */
  readonly roundTripMsMax: number;
  /**
   * How long the connection stays open after an error GOAWAY, so that the peer can read that frame.
   */
  readonly lingerMs: number;
  /**
   * How long a drained connection waits for the peer to close it. A peer that writes to a closed
   * socket gets a TCP reset, and loses the responses that it has not read yet.
   */
  readonly drainedLingerMs: number;
}

/**
 * The size limit of the HPACK dynamic table. It equals the protocol default, so SETTINGS need not
 * announce it.
 */
export const tableBytesMax = 4096;

export const defaultHttp2Limits: Http2Limits = {
  streamsMax: 1024,
  streamWindowBytes: 1024 * 1024,
  connectionWindowBytes: 16 * 1024 * 1024,
  headerListBytesMax: 64 * 1024,
  headerBlockBytesMax: 128 * 1024,
  continuationsMax: 16,
  controlFramesMax: 1000,
  // These rates are close to nghttp2's limits. A client may cancel all its streams at once, but not
  // repeatedly.
  resets: { burst: 1024, perSecond: 33 },
  idleFrames: { burst: 1000, perSecond: 100 },
  prefaceMsMax: 10_000,
  roundTripMsMax: 500,
  lingerMs: 250,
  drainedLingerMs: 2000,
};

/** Returns the first frames that the server sends, which announce its limits. */
export function encodeServerPreface(limits: Http2Limits): readonly Buffer[] {
  return [
    settingsFrame([
      [Setting.MAX_CONCURRENT_STREAMS, limits.streamsMax],
      [Setting.INITIAL_WINDOW_SIZE, limits.streamWindowBytes],
      [Setting.MAX_HEADER_LIST_SIZE, limits.headerListBytesMax],
    ]),
    windowUpdateFrame(0, limits.connectionWindowBytes - windowDefault),
  ];
}

/** Returns the error message for a client that has exceeded the `resets` rate limit. */
export function describeResetLimit({ burst, perSecond }: Rate): string {
  return (
    `too many cancelled calls: the limit of a connection is ${burst} at once and ${perSecond} more each second; ` +
    'use longer deadlines, or more connections'
  );
}
