/**
 * Implements the Scan and ScanPage RPCs, which return keys in pages. Each page comes from one
 * engine snapshot, at the consistency level that the client requested. The streaming RPC reads
 * pages only as fast as the client consumes them.
 */
import type { UserPermissions } from '../../auth/access.js';
import { runTimedCall } from '../../router/calls/timed-call.js';
import { invalid } from '../../runtime/errors.js';
import type { ScanReply, ScanRequest } from '../../../proto/messages.js';
import type { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { Call } from '../../shard/base/call.js';
import { countPageBytes } from '../../shard/reads/views/shard-view.js';
import { findOnlySlot } from '../../slots/scan-slot.js';
import { slot, slotCount, type Slot } from '../../slots/slot.js';
import { checkKey } from '../../router/messages/convert.js';
import type { Router, ScanPage, ScanPageRequest } from '../../router/router.js';
import type { ReplySink } from '../grpc/stream-methods.js';
import type { ApiLimits } from '../../config/limits.js';
import { parseReadLevel } from '../../router/messages/read-level.js';
import {
  decodeToken,
  buildReplyToken,
  filterPositions,
} from '../../router/messages/session-token.js';
import { toKvError } from '../../wire/status.js';
import { deadlineError } from '../grpc/unary-call.js';
import type { CallMemory, CallReservation } from '../../router/memory/call-memory.js';
import type { UnaryMethod } from '../../router/calls/unary.js';
import { rpc } from '../../wire/rpc.js';
import { readRequestOptions } from './request-header.js';
import { decodeRequest } from '../../wire/decode-request.js';

const { reply: replyCodec } = rpc.scanPage;

const pageBytesDefault = 256 * 1024;
export const pageBytesMax = 1024 * 1024;
/** A scan page that is larger than this holds a large value, and counts toward the memory limit of gRPC calls. */
const usualPageBytesMax = 2 * pageBytesMax;
export const keysPerPageMax = 10_000;

export interface ScanServiceOptions {
  readonly router: Router;
  readonly limits: ApiLimits;
  readonly clock: Clock;
  readonly memory?: CallMemory;
}

export class ScanService {
  private readonly options: ScanServiceOptions;

  constructor(options: ScanServiceOptions) {
    this.options = options;
  }

  /**
   * Handles the ScanPage RPC, which clients call directly and other nodes use to forward a page
   * read.
   */
  readonly handleScanPage: UnaryMethod = (bytes, call, done) => {
    try {
      const request = decodeRequest(rpc.scanPage, bytes);
      checkReadPermission(request, call.access);
      const lengthMax = Math.min(request.limit || keysPerPageMax, keysPerPageMax);
      this.dispatchPageRead(
        { ...this.parseFirstPage(request), lengthMax },
        request,
        call,
        (error, page) => {
          if (page === undefined) done(error, undefined);
          else done(undefined, replyCodec.encode(this.buildReply(page, request)));
        },
      );
    } catch (error) {
      done(toKvError(error), undefined);
    }
  };

  private buildReply(page: ScanPage, { header: asked }: ScanRequest): ScanReply {
    const { kvs, cursor, done, positions, logTimeMs, leftOut = 0 } = page;
    const { router } = this.options;
    const token = buildReplyToken(asked, router.clusterId, () => positions);
    const header = { mapVersion: router.mapVersion(), logTimeMs, ...token };
    const next = cursor.byteLength === 0 ? {} : { nextSlot: this.findNextSlot(cursor) };
    return { header, kvs: [...kvs], cursor, done, leftOut, ...next };
  }

  /**
   * Returns the slot at which the scan continues after `cursor`. If the next keys are pinned to a
   * dedicated slot, returns that slot.
   */
  private findNextSlot(cursor: Uint8Array): Slot {
    return this.options.router.findScanSlot({ cursor, slot: undefined, afterKey: undefined });
  }

  /**
   * Streams pages until the keys are exhausted, the limit is reached, or the client disconnects.
   * Rejects with KvError.
   */
  async scan(request: ScanRequest, sink: ReplySink<ScanReply>): Promise<void> {
    const page = this.parseFirstPage(request);
    // A scan holds one page at a time, both as records and encoded.
    const reservation = this.options.memory?.reserve(2 * page.bytesMax);
    try {
      reservation?.requireRoom();
      // Only the streaming Scan narrows a hash-tag prefix to its slot. A ScanPage was routed by the slot
      // at which it starts, so it must start there.
      await this.streamPages({ ...page, slot: page.slot ?? findOnlySlot(page) }, request, sink);
    } finally {
      reservation?.release();
    }
  }

  private async streamPages(
    first: Omit<ScanPageRequest, 'lengthMax'>,
    request: ScanRequest,
    sink: ReplySink<ScanReply>,
  ): Promise<void> {
    let page = first;
    let left = request.limit ?? 0;
    while (!sink.ended) {
      checkReadPermission(request, sink.access());
      const lengthMax = left === 0 ? keysPerPageMax : Math.min(left, keysPerPageMax);
      // This reservation covers a large value until the page is sent.
      const reservation = this.options.memory?.reserve(0);
      try {
        const found = await this.readPage({ ...page, lengthMax }, request, reservation);
        const { kvs, cursor, done } = found;
        const limited = left > 0 && kvs.length >= left;
        left = Math.max(0, left - kvs.length);
        await sink.send(this.buildReply({ ...found, done: done || limited }, request));
        if (done || limited) return;
        page = { ...page, cursor, afterKey: undefined };
      } finally {
        reservation?.release();
      }
    }
  }

  private parseFirstPage(request: ScanRequest): Omit<ScanPageRequest, 'lengthMax'> {
    const cursor = request.cursor?.byteLength === 0 ? undefined : request.cursor;
    const afterKey = request.afterKey?.byteLength === 0 ? undefined : request.afterKey;
    if (cursor !== undefined && afterKey !== undefined) {
      throw invalid('cursor and after_key exclude each other: send one of them');
    }
    if (afterKey !== undefined) checkKey(afterKey, this.options.limits);
    if ((request.prefix?.byteLength ?? 0) > this.options.limits.keyBytesMax) {
      throw invalid(
        `prefix is longer than a key can be (${this.options.limits.keyBytesMax} bytes)`,
      );
    }
    const pageBytes =
      request.pageBytes === undefined || request.pageBytes === 0
        ? pageBytesDefault
        : request.pageBytes;
    const slot = parseSlot(request.slot);
    const positions = decodeToken(request.header, this.options.router.clusterId);
    return {
      prefix: request.prefix ?? new Uint8Array(),
      slot,
      cursor,
      afterKey,
      bytesMax: Math.min(pageBytes, pageBytesMax),
      keysOnly: request.keysOnly ?? false,
      collections: request.collections ?? false,
      level: parseReadLevel(
        request,
        slot === undefined ? positions : filterPositions(positions, [slot]),
      ),
    };
  }

  private async readPage(
    page: ScanPageRequest,
    request: ScanRequest,
    reservation: CallReservation | undefined,
  ): Promise<ScanPage> {
    const { clock, limits } = this.options;
    const timeout = { timeoutMs: limits.timeoutMsDefault, createError: () => deadlineError(false) };
    const found = await runTimedCall<ScanPage>(clock, timeout, (call, done) => {
      call.reservation = reservation;
      this.dispatchPageRead(page, request, call, done);
    });
    // If another node has read the page, this node learns its size only now.
    const bytes = found.kvs.reduce((sum, kv) => sum + countPageBytes(kv), 0);
    if (bytes > usualPageBytesMax) {
      reservation?.requireRoom();
      reservation?.grow(bytes - reservation.bytes);
    }
    return found;
  }

  private dispatchPageRead(
    page: ScanPageRequest,
    { header }: ScanRequest,
    call: Call,
    done: (error: KvError | undefined, page: ScanPage | undefined) => void,
  ): void {
    this.options.router.scan({ ...readRequestOptions(header, call), page }, done);
  }
}

/** Throws KvError unless the user has read permission for every key with the scan's prefix. */
function checkReadPermission({ prefix }: ScanRequest, access: UserPermissions | undefined): void {
  access?.requireKey('read', prefix ?? new Uint8Array());
}

function parseSlot(value: number | null | undefined): Slot | undefined {
  if (value === null || value === undefined) return undefined;
  if (value < slotCount) return slot(value);
  throw invalid(`slot must be an integer from 0 to ${slotCount - 1}, got ${value}`);
}
