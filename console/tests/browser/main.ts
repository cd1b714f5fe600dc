// Runs the browser tests in order. The cluster tests come last, because they kill nodes.
import { after } from "node:test";
import { killNodes } from "./nodes";
import { browser } from "./page";
import "./overview";
import "./explore";
import "./answers";
import "./sql";
import "./dashboards";
import "./players";
import "./live";
import "./support";
import "./manage";
import "./workload";
import "./login";
import "./cluster";

after(async () => {
  killNodes();
  await browser.close();
});
