import type { EdgeClient } from "@rocketcycle/client";
import { useEffect, useState } from "react";

/** TimeLeft counts down to a Unix time in seconds. It uses the edge's clock, because the device's may be wrong. */
export function TimeLeft({ edge, until }: { edge: EdgeClient; until: bigint }) {
  const [now, setNow] = useState<number>();
  useEffect(() => {
    const tick = () => void edge.now().then(setNow, () => setNow(undefined));
    tick();
    const timer = setInterval(tick, 1000);
    return () => clearInterval(timer);
  }, [edge]);
  if (now === undefined) {
    return null;
  }
  const seconds = Math.max(Number(until) - Math.ceil(now / 1000), 0);
  return <time>{Math.floor(seconds / 60)}:{String(seconds % 60).padStart(2, "0")} left</time>;
}
