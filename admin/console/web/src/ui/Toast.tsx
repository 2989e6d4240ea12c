// A short message about what an action did.

import { useEffect, useState } from "preact/hooks";

const SHOWN_MS = 6_000;

let show: (message: { text: string }) => void = () => {};

export function announce(text: string) {
  show({ text });
}

export function Toast() {
  const [message, setMessage] = useState<{ text: string }>();
  useEffect(() => {
    show = setMessage;
    const timer = setTimeout(() => setMessage(undefined), SHOWN_MS);
    return () => clearTimeout(timer);
  }, [message]);
  return (
    <div class="toast" role="status">
      {message?.text}
    </div>
  );
}
