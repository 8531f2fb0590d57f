// Each request deposits 10, with a version column. With FIXED=1, the loser of a race learns that it has lost.
const { createServer } = require("node:http");
const { PrismaMariaDb } = require("@prisma/adapter-mariadb");
const { PrismaClient } = require("@prisma/client");

const prisma = new PrismaClient({ adapter: new PrismaMariaDb(process.env.DATABASE_URL) });

async function deposit() {
  const { id, balance, version } = await prisma.account.findUniqueOrThrow({ where: { id: 1 } });
  const change = { where: { id, version }, data: { balance: balance + 10, version: { increment: 1 } } };
  if (process.env.FIXED === "1") {
    const { count } = await prisma.account.updateMany(change);
    return count === 1 ? 200 : 409;
  }
  await prisma.account.update(change);
  return 200;
}

function statusOf(error) {
  console.error(error);
  const noRowMatched = error.code === "P2025";
  return noRowMatched ? 409 : 500;
}

createServer(async (request, response) => {
  response.writeHead(await deposit().catch(statusOf)).end();
}).listen(process.argv[2], "127.0.0.1");
