// Uses packages from npm at two nodes, and prints what they did as JSON: node clients.mjs URL URL
// After it has printed "converge", it waits for a line that says the nodes hold the same entries.
import { once } from "node:events"
import { createInterface } from "node:readline"

import KeyvRedis from "@keyv/redis"
import { RedisStore as SessionStore } from "connect-redis"
import express from "express"
import { rateLimit } from "express-rate-limit"
import session from "express-session"
import IoRedis from "ioredis"
import Keyv from "keyv"
import { RedisStore as LimitStore } from "rate-limit-redis"
import { RateLimiterRedis } from "rate-limiter-flexible"
import { createClient } from "redis"

setTimeout(() => process.exit(2), 300_000) // a client that reconnects for ever must not hang the test

const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
const urls = process.argv.slice(2)
const clients = await Promise.all(urls.map((url) => createClient({ url }).connect()))

async function converge() {
    console.log("converge")
    await answers.next()
}

async function passedInTurn(calls) {
    const passed = []
    for (let turn = 0; turn < 40; turn++) {
        passed.push(await calls[turn % 2]())
        await converge()
    }
    return passed
}

async function site(client) {
    const app = express()
    const store = new LimitStore({ sendCommand: (...parts) => client.sendCommand(parts) })
    app.get("/limited", rateLimit({ windowMs: 3_600_000, limit: 20, store }), (_, response) => response.end())
    app.use(session({ store: new SessionStore({ client }), secret: "test", resave: false, saveUninitialized: false }))
    app.get("/in", (request, response) => response.send((request.session.user = "Ada")))
    app.get("/user", (request, response) => response.send(request.session.user ?? "none"))
    app.get("/out", (request, response) => request.session.destroy(() => response.end()))
    const server = app.listen(0, "127.0.0.1")
    await once(server, "listening")
    return (path, cookie = "") => fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers: { cookie } })
}

const seen = {}
const sites = await Promise.all(clients.map(site))
seen["rate-limit-redis"] = await passedInTurn(sites.map((get) => async () => (await get("/limited")).status === 200))

// express-session sends the headers at once, and ends the body when it has stored the session.
const login = await sites[0]("/in")
await login.text()
const cookie = login.headers.get("set-cookie").split(";")[0]
const userAt = async (get) => (await get("/user", cookie)).text()
await converge()
seen["connect-redis"] = [await userAt(sites[1])]
await (await sites[1]("/out", cookie)).text()
await converge()
seen["connect-redis"].push(await userAt(sites[0]))

const stores = urls.map((url) => new IoRedis(url))
await Promise.all(stores.map((store) => once(store, "ready")))
const limiters = stores.map((storeClient) => new RateLimiterRedis({ storeClient, points: 20, duration: 3600 }))
const refusal = (reason) => (reason instanceof Error ? Promise.reject(reason) : false)
seen["rate-limiter-flexible"] = await passedInTurn(limiters.map((each) => () => each.consume("a").then(() => true, refusal)))

const caches = urls.map((url) => new Keyv(new KeyvRedis(url), { namespace: "shop" }))
await caches[0].set("price", 7, 3_600_000)
await converge()
seen.keyv = [await caches[1].get("price")]
await caches[1].clear()
await converge()
seen.keyv.push((await caches[0].get("price")) ?? null)

process.stdout.write(JSON.stringify(seen), () => process.exit(0))
