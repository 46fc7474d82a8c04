// A shop for Express. Its argument is the descriptor of a listening socket.

import { Client, DkvsError } from 'dkvs';
import express, { type NextFunction, type Request, type Response } from 'express';

const app = express();
const client = new Client(process.env.DKVS_URLS ?? '', { timeoutMs: 4_000 });
const orders = client.register('orders');

// The limit is above that of DKVS, so that the refusal of a long upload comes from there.
app.use(express.raw({ type: () => true, limit: '20mb' }));

app.put('/sessions/:user', async (request, response) => {
  await client.put(`session:${request.params.user}`, request.body, { ttlMs: 3_600_000 });
  response.end();
});

app.get('/sessions/:user', async (request, response) => {
  response.end((await client.get(`session:${request.params.user}`)).latest);
});

app.put('/uploads/:user', async (request, response) => {
  await client.put(`upload:${request.params.user}`, request.body);
  response.end();
});

app.get('/uploads/:user', async (request, response) => {
  response.end((await client.get(`upload:${request.params.user}`)).latest);
});

app.post('/orders', async (_request, response) => {
  response.json({ number: await orders.add(1) });
});

app.post('/restock', async (_request, response) => {
  const restock = await client.lock(
    'stock',
    async ({ token }) => ({ token, first: await orders.add(1), last: await orders.add(1) }),
    { ttlMs: 4_000, waitMs: 3_000 },
  );
  response.json(restock);
});

app.use((error: unknown, _request: Request, response: Response, next: NextFunction) => {
  if (error instanceof DkvsError) response.status(503).end(`${error.name}: ${error.message}`);
  else next(error);
});

app.listen({ fd: Number(process.argv[2]) });
