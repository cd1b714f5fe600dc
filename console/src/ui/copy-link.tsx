// A button that copies the address of the current page.
import type { VNode } from "preact";
import { useState } from "preact/hooks";

export function CopyLink(): VNode {
  const [copied, setCopied] = useState<string>();
  const copy = async (): Promise<void> => {
    const { href } = location;
    try {
      await navigator.clipboard.writeText(href);
      setCopied(href);
    } catch {
      // A page without TLS has no clipboard, except on localhost.
      prompt("Copy this link:", href);
    }
  };
  return <button onClick={() => void copy()}>{copied === location.href ? "Copied" : "Copy link"}</button>;
}
