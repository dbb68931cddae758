import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";

// "make dev" runs Vite on this port. The program passes the page's requests on to it, so that the page and the API have
// one origin. Only hot updates come directly from Vite, or each restart of the program would reload the page.
const port = Number(process.env.PORT);
const host = "127.0.0.1";

export default defineConfig({
  plugins: [react()],
  resolve: { tsconfigPaths: true },
  server: { host, port, strictPort: true, ws: { host, clientPort: port } },
});
