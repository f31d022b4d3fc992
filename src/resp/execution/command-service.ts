/**
 * Serves the RPC through which other nodes forward Redis commands to this node as their slot's
 * leader, and relay pub/sub messages to this node's subscribers.
 */
import type { UserPermissions } from '../../auth/access.js';
import type { ApiLimits } from '../../config/limits.js';
import { invalid } from '../../errors.js';
import { checkKey } from '../../router/convert.js';
import type { Dispatch } from '../../router/dispatch.js';
import type { UnaryMethod } from '../../router/unary.js';
import { rpc } from '../../wire/rpc.js';
import { toKvError } from '../../wire/status.js';
import { checkCommand } from './permissions.js';
import type { Argv } from '../command.js';
import { findCommand } from '../command-table.js';
import { ForwardedWaits } from './forwarded-waits.js';
import type { Message, Messages } from '../pubsub/broker.js';
import { encodeReply } from '../protocol/reply.js';
import { slotWorkOf, waitIdBytes, workRequest } from './slot-job.js';

export interface CommandMethodOptions {
  readonly dispatch: Dispatch;
  readonly limits: ApiLimits;
  readonly messages: Messages;
}

export function commandMethod({ dispatch, limits, messages }: CommandMethodOptions): UnaryMethod {
  const waits = new ForwardedWaits();
  return (bytes, call, done) => {
    try {
      const request = rpc.command.request.decode(bytes);
      const { waitId, endWaitId } = request;
      if (endWaitId?.length === waitIdBytes) {
        waits.end(endWaitId);
        done(undefined, rpc.command.reply.encode({ header: {}, replies: [] }));
        return;
      }
      const ending = waitId?.length === waitIdBytes ? new AbortController() : undefined;
      const slotWork = slotWorkOf(request, ending?.signal);
      if (call.access !== undefined) checkCommands(call.access, slotWork.commands);
      const told = slotWork.commands.map(messageOf);
      if (told.length > 0 && told.every((message) => message !== undefined)) {
        for (const message of told) messages.deliver(message);
        done(undefined, rpc.command.reply.encode({ header: {}, replies: [] }));
        return;
      }
      const asked = workRequest(slotWork, limits);
      const [key] = asked.work.keys;
      if (key === undefined) throw invalid('the commands name no key: each must have one');
      for (const each of asked.work.keys) checkKey(each, limits);
      const { mapVersion = 0 } = request.header ?? {};
      const destination = dispatch.destinationOf(key);
      const terms = { call, redirect: false, mapVersion, wantPositions: false, destination };
      const forget = waitId && ending && waits.add(waitId, ending, call);
      dispatch.perform({ ...asked, ...terms }, (error, replies) => {
        forget?.();
        const header = { mapVersion: dispatch.mapVersion(), logTimeMs: 0 };
        if (replies === undefined) done(error && dispatch.explain(error, destination), undefined);
        else {
          const encoded = replies.map((reply) => encodeReply(reply, slotWork.version));
          done(undefined, rpc.command.reply.encode({ header, replies: encoded }));
        }
      });
    } catch (error) {
      done(toKvError(error), undefined);
    }
  };
}

/**
 * Throws KvError if the user lacks a permission. Unknown commands are skipped here, and rejected
 * when the job is built.
 */
function checkCommands(access: UserPermissions, all: readonly Argv[]): void {
  for (const words of all) {
    const command = findCommand(words[0]);
    if (command !== undefined) checkCommand(access, command, words);
  }
}

/**
 * Extracts the message from a relayed PUBLISH or SPUBLISH. Returns undefined for any other command.
 */
function messageOf([name, channel, payload]: Argv): Message | undefined {
  const command = findCommand(name);
  if (command?.publishes !== true || channel === undefined || payload === undefined)
    return undefined;
  return { channel, payload, isSharded: command.name === 'spublish' };
}
