/** Names the peers whose address does not resolve, or leads to another node. */
import { formatAddress, type Address } from '../config/address.js';
import type { PeerState } from '../transport/transport.js';

export interface PeerWarningSources {
  readonly peers: readonly Pick<PeerState, 'node' | 'connected' | 'rejection'>[];
  readonly peerAddresses: ReadonlyMap<number, Address>;
  readonly findClientAddress: (node: number) => string | undefined;
  /** Returns why the latest lookup of a host has failed. */
  readonly findLookupProblem: (host: string) => string | undefined;
  /** Says who has recently answered at a node's client address, if that was another node. */
  readonly findWrongAnswer: (node: number) => string | undefined;
}

/** With these codes, a handshake shows that another process than the peer listens at its address. */
const wrongPeerCodes: ReadonlySet<string> = new Set(['OTHER_NODE', 'OTHER_CLUSTER']);
const remedy = 'if this lasts, check the name server and the advertised addresses';

export function listPeerWarnings(sources: PeerWarningSources): string[] {
  return sources.peers.flatMap((peer) => {
    const problem = describePeerPort(peer, sources) ?? describeClientPort(peer.node, sources);
    return problem === undefined ? [] : [`cannot reach node ${peer.node} at ${problem}: ${remedy}`];
  });
}

function describePeerPort(
  { node, connected, rejection }: PeerWarningSources['peers'][number],
  { peerAddresses, findLookupProblem }: PeerWarningSources,
): string | undefined {
  const address = peerAddresses.get(node);
  if (connected || address === undefined) return undefined;
  const isWrongPeer = rejection !== undefined && wrongPeerCodes.has(rejection.code);
  const other = rejection?.code === 'OTHER_NODE' ? 'another node' : 'a node of another cluster';
  const reason = isWrongPeer ? `${other} answers there` : findLookupProblem(address.host);
  return reason && `${formatAddress(address)}, because ${reason}`;
}

function describeClientPort(node: number, sources: PeerWarningSources): string | undefined {
  const reason = sources.findWrongAnswer(node);
  return reason && `${sources.findClientAddress(node) ?? ''}, because ${reason}`;
}
