import { Redis } from "ioredis";

export class ConfirmedWriter {
  constructor(sentinels, name, timeoutMs) {
    this.timeoutMs = timeoutMs;
    this.redis = new Redis({
      sentinels,
      name,
      autoResendUnfulfilledCommands: false, // The default could apply a write twice.
      failoverDetector: true, // Leave a former master that is cut off.
      commandTimeout: timeoutMs + 2000,
    });
  }

  async execute(...commands) {
    const confirmation = [["publish", "quorate:confirm", ""], ["wait", 1, this.timeoutMs]];
    const results = await this.redis.pipeline([...commands, ...confirmation]).exec();
    const replies = results.map(([error, reply]) => {
      if (error) throw error;
      return reply;
    });
    if (!(replies.at(-1) >= 1)) throw new Error("no replica acknowledged the write");
    return replies.slice(0, -2);
  }
}
