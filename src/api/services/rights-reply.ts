/** Answers GetRights from a node's copy of the permissions, which may lag behind its topology. */
import type { GetRightsReply } from '../../../proto/messages.js';
import type { Permissions } from '../../auth/permissions.js';
import type { Topology } from '../../meta/topology/topology.js';

export function buildRightsReply(topology: Topology, rights: Permissions): GetRightsReply {
  const knownVersion = rights.version >= topology.rightsVersion ? topology.version : 0;
  // The version 0 would make a change unconditional.
  const mapVersion = Math.max(knownVersion, rights.version, 1);
  return { document: JSON.stringify(rights), mapVersion };
}
