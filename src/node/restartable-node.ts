/**
 * Runs the node of a server process, and restarts it within that process when it renews its state. So a
 * renewal needs no supervisor. Each run has its own clock, whose timers end with it.
 */
import type { Topology } from '../meta/topology/topology.js';
import { createScopedClock } from '../runtime/clock.js';
import { asError } from '../runtime/errors.js';
import type { NodeOptions, QuorateNode } from './node.js';

type Options = Omit<NodeOptions, 'restart'>;

interface Run {
  readonly node: QuorateNode;
  readonly end: () => void;
}

export class RestartableNode {
  private readonly nodeClass: Pick<typeof QuorateNode, 'open'>;
  private readonly options: Options;
  private run: Run | undefined;
  private isClosing = false;

  private constructor(nodeClass: RestartableNode['nodeClass'], options: Options) {
    this.nodeClass = nodeClass;
    this.options = options;
  }

  static async open(
    nodeClass: RestartableNode['nodeClass'],
    options: Options,
  ): Promise<RestartableNode> {
    const restartable = new RestartableNode(nodeClass, options);
    await restartable.start();
    return restartable;
  }

  get id(): number {
    return this.current.node.id;
  }

  get topology(): Topology {
    return this.current.node.topology;
  }

  changeCluster(command: object): Promise<void> {
    return this.current.node.changeCluster(command);
  }

  /** During a restart this resolves at once, because the storage survives an exit at any point. */
  async close(): Promise<void> {
    if (this.isClosing) return;
    this.isClosing = true;
    await this.current.node.close();
  }

  private get current(): Run {
    if (this.run === undefined) throw new Error('the node has not started yet');
    return this.run;
  }

  private async start(): Promise<void> {
    const { onFatal } = this.options;
    const clock = createScopedClock(this.options.clock);
    const node = await this.nodeClass.open({
      ...this.options,
      clock,
      // The leftovers of a closed run fail, because its engine and its log are closed.
      onFatal: (error) => (clock.hasEnded() ? undefined : onFatal(error)),
      restart: (whileClosed) =>
        void this.restart(whileClosed).catch((error: unknown) => onFatal(asError(error))),
    });
    this.run = { node, end: () => clock.end() };
  }

  private async restart(whileClosed: () => Promise<void>): Promise<void> {
    if (this.isClosing) return;
    await this.close();
    this.current.end();
    await whileClosed();
    await this.start();
    this.isClosing = false;
  }
}
