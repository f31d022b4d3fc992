/**
 * Makes the scripts of the plain port known to all nodes, in three ways:
 *
 * 1. SCRIPT LOAD and SCRIPT FLUSH reach every responsive node before they reply. They
 *    are also sent to the read replicas, but do not wait for those.
 * 2. Anti-entropy covers the nodes that were down or have joined since. Once a second, a node that
 *    knows of any script compares its digest with the next node's, and sends what that node lacks.
 * 3. A node that lacks a script asks the voters before it replies NOSCRIPT. That covers the second
 *    after a start, and the scripts of EVAL, which stay in the cache of the nodes that have run them.
 */
import type {
  FindScriptsReply,
  FindScriptsRequest,
  ShareScriptsReply,
  ShareScriptsRequest,
  SharedScript,
} from '../../../proto/messages.js';
import { KiB, noBytes } from '../../runtime/bytes.js';
import { recordValueBytesMax } from '../../config/limits.js';
import { splitIntoChunks } from '../../runtime/collections.js';
import { PeriodicTask } from '../../runtime/tasks.js';
import { rpc } from '../../wire/rpc.js';
import { LoadedScripts, type LoadedScript } from '../scripts/loaded-scripts.js';
import { sha1hex } from '../scripts/lua-library.js';
import type { PeerCalls } from './peer-calls.js';

export const antiEntropyIntervalMs = 1000;
/**
 * A longer script stays in the cache of its node, even if `--value-bytes-max` is raised. It could evict
 * all other loaded scripts, and its transfer could take so long that the receiver counts as unresponsive.
 */
export const sharedScriptBytesMax = recordValueBytesMax;
/** A request names at most this many scripts. */
const hashesPerCall = 1000;
/** A request carries this many bytes of sources, or else one larger script. */
const sourceBytesPerCall = 64 * KiB;

export interface ScriptReplicatorOptions {
  readonly calls: PeerCalls;
  /** The compiled scripts of this node, which include those of EVAL and of the cluster port. */
  readonly cache: { findSource(hash: string): Buffer | undefined; clear(): void };
  /** A longer script does not fit into a request, and stays in the cache of its node. */
  readonly getScriptBytesMax: () => number;
}

export class ScriptReplicator {
  private readonly options: ScriptReplicatorOptions;
  private readonly loaded = new LoadedScripts();
  private readonly startedAtMs: number;
  /** The node with which this one has last compared its scripts. */
  private comparedNode: number;
  private readonly comparisons: PeriodicTask;

  constructor(options: ScriptReplicatorOptions) {
    this.options = options;
    const { clock, node } = options.calls.options;
    this.startedAtMs = clock.wallMs();
    this.comparedNode = node;
    this.comparisons = new PeriodicTask(clock, antiEntropyIntervalMs, () =>
      this.loaded.latestTime === 0 ? undefined : this.compareWithNextNode(),
    );
  }

  start(): void {
    this.comparisons.start();
  }

  close(): void {
    this.comparisons.stop();
  }

  /** Stores a script on all responsive nodes. Without `mayEvict`, one that finds no room stays only in the cache. */
  async load(hash: string, source: Buffer, mayEvict: boolean): Promise<void> {
    if (!this.canShare(source) || !(mayEvict || this.loaded.hasRoomFor(hash, source))) return;
    await this.broadcast((loadedAt) => ({ scripts: [{ hash, source, loadedAt }] }));
  }

  /** Removes all scripts from all responsive nodes. */
  flush(): Promise<void> {
    return this.broadcast((flushedAt) => ({ flushedAt, isNewFlush: true }));
  }

  /** Returns the source of a script that was loaded, without asking other nodes. */
  findLoadedSource(hash: string): Buffer | undefined {
    return this.loaded.find(hash)?.source;
  }

  /** Asks the other nodes for the source of a script. */
  async fetchSource(hash: string): Promise<Buffer | undefined> {
    const replies = await this.askForScripts({ hashes: [hash], wantsSource: true });
    return replies.map((reply) => verifySource(hash, reply.source)).find((source) => source);
  }

  /** Returns those of the hashes whose scripts another node has. */
  async findOnOtherNodes(hashes: readonly string[]): Promise<ReadonlySet<string>> {
    const found = new Set<string>();
    for (const chunk of splitIntoChunks(hashes, hashesPerCall)) {
      const request = { hashes: chunk, wantsSource: false };
      for (const reply of await this.askForScripts(request))
        for (const hash of reply.hashes) found.add(hash);
    }
    return found;
  }

  /** Serves ShareScripts: merges another node's loads and flush into this replica. */
  receive({ flushedAt = 0, isNewFlush, scripts = [] }: ShareScriptsRequest): ShareScriptsReply {
    const { loaded } = this;
    const previousTime = loaded.latestTime;
    this.learnFlush(flushedAt);
    if (isNewFlush === true) this.options.cache.clear();
    const missingHashes: string[] = [];
    for (const { hash, source: sent, loadedAt } of scripts) {
      const source = loaded.find(hash)?.source ?? verifySource(hash, sent);
      if (source !== undefined) loaded.add({ hash, source, loadedAt });
      else if (loadedAt > loaded.flushedAt) missingHashes.push(hash);
    }
    return { flushedAt: loaded.flushedAt, previousTime, digest: loaded.digest, missingHashes };
  }

  /** Serves FindScripts. The caller's latest flush is applied first, so that no flushed script returns. */
  answerSearch({ flushedAt, hashes, wantsSource }: FindScriptsRequest): FindScriptsReply {
    this.learnFlush(flushedAt);
    const findSource = (hash: string): Buffer | undefined =>
      this.findLoadedSource(hash) ?? this.options.cache.findSource(hash);
    const source = wantsSource ? (findSource(hashes[0] ?? '') ?? noBytes) : noBytes;
    if (!this.canShare(source)) return { hashes: [], source: noBytes };
    return { hashes: hashes.filter((hash) => findSource(hash) !== undefined), source };
  }

  private canShare({ length }: Buffer): boolean {
    return length <= Math.min(this.options.getScriptBytesMax(), sharedScriptBytesMax);
  }

  /** Applies the SCRIPT FLUSH of this time, unless this node already knows of it or of a later one. */
  private learnFlush(time: number): void {
    // A flush from before this node's start does not concern what it has cached since.
    if (this.loaded.flush(time) && time > this.startedAtMs) this.options.cache.clear();
  }

  /**
   * Timestamps a load or flush, and applies it on all responsive nodes. The timestamp must exceed those
   * of all earlier loads and flushes, but this node may have missed one from a node whose clock is ahead.
   * If a reply reveals such a timestamp, the request is sent once more, with a higher one.
   */
  private async broadcast(buildRequest: (time: number) => ShareScriptsRequest): Promise<void> {
    const { calls } = this.options;
    for (let attempt = 0; attempt < 2; attempt++) {
      const time = this.loaded.tick(calls.options.clock.wallMs());
      const request = buildRequest(time);
      this.receive(request);
      for (const node of calls.listPeers().filter(calls.options.isReader))
        void this.share(node, request);
      const replies = await Promise.all(
        calls.listVotingPeers().map((node) => this.share(node, request)),
      );
      if (replies.every((reply) => (reply?.previousTime ?? 0) < time)) return;
    }
  }

  private async share(
    node: number,
    request: ShareScriptsRequest,
  ): Promise<ShareScriptsReply | undefined> {
    const message = { flushedAt: this.loaded.flushedAt, ...request };
    const reply = await this.options.calls.call(node, rpc.shareScripts, message);
    this.loaded.observeTime(reply?.previousTime ?? 0);
    this.learnFlush(reply?.flushedAt ?? 0);
    return reply;
  }

  private async askForScripts(
    search: Omit<FindScriptsRequest, 'flushedAt'>,
  ): Promise<readonly FindScriptsReply[]> {
    const { calls } = this.options;
    const request = { flushedAt: this.loaded.flushedAt, ...search };
    const replies = calls
      .listVotingPeers()
      .map((node) => calls.call(node, rpc.findScripts, request));
    return (await Promise.all(replies)).flatMap((reply) => (reply?.hashes.length ? [reply] : []));
  }

  private async compareWithNextNode(): Promise<void> {
    const { calls } = this.options;
    const nodes = calls
      .listPeers()
      .filter((node) => calls.isResponsive(node))
      .sort((a, b) => a - b);
    const node = nodes.find((each) => each > this.comparedNode) ?? nodes[0];
    if (node === undefined) return;
    this.comparedNode = node;
    const digest = (await this.share(node, {}))?.digest;
    if (digest === undefined || digest === this.loaded.digest) return;
    const scripts = this.loaded.list();
    for (const chunk of splitIntoChunks(scripts, hashesPerCall))
      await this.sendMissingScripts(node, chunk);
  }

  /** Sends the hashes and times of scripts, and then the sources that the node lacks. */
  private async sendMissingScripts(node: number, scripts: readonly LoadedScript[]): Promise<void> {
    const index = scripts.map(({ hash, loadedAt }) => ({ hash, loadedAt, source: noBytes }));
    const missing = new Set((await this.share(node, { scripts: index }))?.missingHashes);
    let batch: SharedScript[] = [];
    let bytes = 0;
    for (const script of scripts.filter(({ hash }) => missing.has(hash))) {
      if (batch.length > 0 && bytes + script.source.length > sourceBytesPerCall) {
        await this.share(node, { scripts: batch });
        [batch, bytes] = [[], 0];
      }
      batch.push(script);
      bytes += script.source.length;
    }
    if (batch.length > 0) await this.share(node, { scripts: batch });
  }
}

/** Returns a copy of a received source, or undefined if it was omitted or does not have this hash. */
function verifySource(hash: string, bytes: Uint8Array): Buffer | undefined {
  const source = Buffer.from(bytes);
  return sha1hex(source.toString('latin1')) === hash ? source : undefined;
}
