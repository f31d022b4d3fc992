/**
 * Keeps the client's topology current through one Topology.Watch stream, which opens on first use
 * and moves to another node when it fails. Its connection and timers do not keep the process alive.
 */
import type { WatchEvent } from '../../../proto/messages.js';
import { watchTopology } from '../../wire/topology-watch.js';
import type { Cancel } from '../../runtime/clock.js';
import { Backoff } from '../../runtime/retry.js';
import type { Connections } from '../connections.js';
import type { Routes } from './routes.js';

/**
 * The delay before the watch tries the next node. It doubles after each failure, until a node sends
 * an event.
 */
const retryDelayMsMin = 100;
const retryDelayMsMax = 10_000;
/**
 * When a node's reply reveals a newer topology version, the watch stream has this long to deliver
 * that version. Otherwise the client switches the stream to that node.
 */
const watchCatchUpMs = 200;
/**
 * The minimum interval between two switches of the watch stream to another node. It doubles after
 * each switch that brings no newer topology.
 */
const nodeSwitchIntervalMsMin = 1000;
const nodeSwitchIntervalMsMax = 60_000;

export class TopologyCache {
  private readonly routes: Routes;
  private readonly connections: Connections;
  private endpoint = '';
  /**
   * The digest of the known topology, which lets the next node send only changes. With 0, the node
   * sends the whole topology.
   */
  private digest = 0;
  private stopWatch: (() => void) | undefined;
  private readonly timers = new Set<Cancel>();
  private readonly retryBackoff = new Backoff(retryDelayMsMin, retryDelayMsMax);
  private readonly nodeSwitchBackoff = new Backoff(
    nodeSwitchIntervalMsMin,
    nodeSwitchIntervalMsMax,
  );
  private nextNodeSwitchAtMs = 0;
  private isNodeSwitchPending = false;
  private closed = false;

  constructor(routes: Routes, connections: Connections) {
    this.routes = routes;
    this.connections = connections;
    routes.onNewerMapVersion = (endpoint, version) => {
      this.onNewerMapVersion(endpoint, version);
    };
  }

  /**
   * Starts the watch if it is not running. Operations call this, so an unused client opens no
   * connection.
   */
  open(): void {
    if (this.stopWatch === undefined && !this.closed)
      this.startWatch(this.routes.pickLeaderEndpoint(undefined));
  }

  close(): void {
    this.closed = true;
    this.stopWatch?.();
    for (const cancel of this.timers) cancel();
  }

  /**
   * Switches the watch stream to an endpoint that reports a newer slot map, unless the current
   * stream delivers that version soon. If the reported version never arrives, backoff limits the
   * switches to one a minute.
   */
  private onNewerMapVersion(endpoint: string, version: number): void {
    const { clock } = this.connections;
    if (this.closed || this.isNodeSwitchPending || clock.monotonicMs() < this.nextNodeSwitchAtMs)
      return;
    this.isNodeSwitchPending = true;
    this.startTimer(watchCatchUpMs, () => {
      this.isNodeSwitchPending = false;
      if (this.routes.mapVersion >= version) return;
      this.nextNodeSwitchAtMs = clock.monotonicMs() + this.nodeSwitchBackoff.nextMs();
      this.startWatch(endpoint);
    });
  }

  private startWatch(endpoint: string): void {
    const { routes } = this;
    this.stopWatch?.();
    this.endpoint = endpoint;
    this.stopWatch = watchTopology({
      endpoint,
      request: { fromVersion: routes.mapVersion, fromDigest: this.digest, withChanges: true },
      headers: this.connections.headers,
      dial: this.connections.dial,
      startTimer: (ms, fire) => this.startTimer(ms, fire),
      keepsProcessAlive: false,
      onEvent: (event) => {
        this.applyEvent(event);
      },
      onEnd: () => {
        this.startTimer(this.retryBackoff.nextMs(), () => {
          if (this.endpoint === endpoint) this.startWatch(routes.pickAnyEndpoint());
        });
      },
    });
  }

  private applyEvent({ topology, changes = [], digest = 0, leaders = [] }: WatchEvent): void {
    const { routes } = this;
    const before = routes.mapVersion;
    if (topology) routes.applyTopology(topology);
    // If a change does not fit the known topology, `applyMetadataChange` throws, which ends the watch. The
    // digest is reset beforehand, so that the next watch then fetches the whole topology.
    if (changes.length > 0) this.digest = 0;
    for (const change of changes) routes.applyChange(change);
    if (routes.mapVersion > before) {
      this.digest = digest;
      this.nodeSwitchBackoff.reset();
      this.nextNodeSwitchAtMs = 0;
    }
    routes.applyLeaders(leaders);
    this.retryBackoff.reset();
  }

  private startTimer(ms: number, fire: () => void): Cancel {
    const onDue = (): void => {
      this.timers.delete(cancel);
      fire();
    };
    const cancelTimer = this.connections.clock.after(ms, onDue, { keepsProcessAlive: false });
    const cancel = (): void => {
      cancelTimer();
      this.timers.delete(cancel);
    };
    this.timers.add(cancel);
    return cancel;
  }
}
