/** Hides times, the size of Redis' radix tree, and what Redis 8 has added to the replies of 7.4. */
export function maskStreamReply(reply: string, name: string): string {
  // Redis gives this wrong reason when a millisecond has no sequence number left.
  if (reply.startsWith('-ERR Elements are too large'))
    return '-ERR The ID specified in XADD is equal or smaller than the target stream top item\r\n';
  if (reply.startsWith('-')) return reply.replace(", '+',", '');
  if (name === 'XPENDING') return reply.replace(/:\d+(\r\n:\d+)/g, ':idle$1');
  if (name !== 'XINFO') return reply;
  return reply
    .replace(/\$\d+\r\n(idmp|pids|iids|nacked)-\w+\r\n:\d+\r\n/g, '')
    .replace(/([*%])\d+(\r\n\$\d\r\n(length|name)\r)/g, '$1$2')
    .replace(/((?:radix-tree-\w+|idle|inactive)\r\n):\d+/g, '$1')
    .replace(/:\d{13}\r\n/g, '');
}
