/* Keeps the current copies in a ring of limited size, however many writes pass through it.
 *
 *     floor                                        head
 *       | A | outdated | B | outdated | ... | new |        cleaning moves A and B to the head, and raises the floor
 *
 * The cleaner runs between requests, and moves every value. If writes outrun it, they make room themselves. They then move
 * only the values in use, and the table copies the others again later (`SharedMemory.lacking`). No tombstone is moved.
 * Source: Rosenblum and Ousterhout, "The Design and Implementation of a Log-Structured File System" (1992).
 *
 * Refused: to copy a value again when its use is reported. A value that is read once in ten minutes would still be lost.
 */
#include "parts.h"

#ifdef __linux__

#include "shared_memory_ring.h"

#define STEP_BYTES CHUNK /* of the oldest copies, that are read at once */
#define CHUNKS_FREED 8   /* in one step, besides what it has passed */
/* The cleaner may move so many bytes for each one that is added or outdated. That limits its cost in a ring with little
 * slack, as with large values. */
#define MOVES_PER_CHANGE 8
/* A write to a full ring passes at most so many bytes for each of its own. So it never waits for a long row of values in
 * use, and such a row lets the ring outgrow its window by a 32nd at most. */
#define PASSES_PER_WRITE 32

typedef enum { KEEP_USED, KEEP_ALL } Keeping;

static uint64_t padded(uint64_t size) { return (size + 7) / 8 * 8; }

static uint64_t floor_of(const SharedMemory *shared) { return atomic_load_explicit(&shared->header->floor, memory_order_relaxed); }

static off_t offset_of(const SharedMemory *shared, uint64_t position)
{
    return ring_offset(shared->buckets) + position % shared->capacity;
}

/* The position of the first copy in the lap that follows a lap which ends at `end`. */
static uint64_t next_lap(const SharedMemory *shared, uint64_t end)
{
    return (end + shared->capacity - 1) / shared->capacity * shared->capacity + filter_size(shared->buckets);
}

uint64_t ring_size(const SharedMemory *shared)
{
    uint64_t floor = floor_of(shared);
    uint64_t gap = floor <= shared->lap_end ? next_lap(shared, shared->lap_end) - shared->lap_end : 0;
    return shared->head - floor - gap;
}

static void raise_floor(SharedMemory *shared, uint64_t floor)
{
    if (floor > floor_of(shared)) {
        atomic_store(&shared->header->floor, floor);
        atomic_thread_fence(memory_order_seq_cst);
    }
}

void ring_drop_all(SharedMemory *shared)
{
    raise_floor(shared, shared->head);
    ++*revision_of(shared);
    shared->lacking = ALL_LACKING;
}

static bool has_chunk_to_free(const SharedMemory *shared) { return shared->freed + CHUNK <= floor_of(shared); }

/* Give some memory below the floor back, unless newer copies lie there already. */
static void free_chunks(SharedMemory *shared, uint64_t count)
{
    if (shared->head > shared->capacity)
        shared->freed = Py_MAX(shared->freed, (shared->head - shared->capacity + CHUNK - 1) / CHUNK * CHUNK);
    for (; count > 0 && has_chunk_to_free(shared); count--, shared->freed += CHUNK)
        if (shared->freed % shared->capacity >= filter_size(shared->buckets))
            fallocate(shared->descriptor, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset_of(shared, shared->freed), CHUNK);
}

/* ---- slots ---- */

Word *ring_find(const SharedMemory *shared, const Address *address)
{
    for (Word *slot = address->bucket; slot < address->bucket + WAYS; slot++)
        if ((*slot & ~POSITION_MASK) == address->tag && position_of(*slot) >= floor_of(shared))
            return slot;
    return NULL;
}

void ring_note_use(SharedMemory *shared, const Word *slot)
{
    size_t index = slot - shared->header->slots;
    shared->use_bits[index / WAYS] |= 1 << index % WAYS;
}

static void forget_use(SharedMemory *shared, const Word *slot)
{
    size_t index = slot - shared->header->slots;
    shared->use_bits[index / WAYS] &= ~(1 << index % WAYS);
}

static bool is_used(const SharedMemory *shared, const Word *slot)
{
    size_t index = slot - shared->header->slots;
    return shared->use_bits[index / WAYS] >> index % WAYS & 1;
}

/* Whether a new copy should take `slot` rather than `other`: first a free one, then an unused one, then the oldest. */
static bool gives_way_before(const SharedMemory *shared, const Word *slot, const Word *other)
{
    uint64_t floor = floor_of(shared);
    bool are_taken = position_of(*slot) >= floor && position_of(*other) >= floor;
    if (are_taken && is_used(shared, slot) != is_used(shared, other))
        return is_used(shared, other);
    return position_of(*slot) < position_of(*other);
}

/* Let readers find a copy that is written. */
static void fill_slot(SharedMemory *shared, Place place, uint64_t position)
{
    Word *chosen = place.former;
    if (chosen == NULL) {
        chosen = place.bucket;
        for (Word *slot = chosen + 1; slot < place.bucket + WAYS && position_of(*chosen) >= floor_of(shared); slot++)
            if (gives_way_before(shared, slot, chosen))
                chosen = slot;
        forget_use(shared, chosen);
    }
    atomic_store(chosen, place.tag | position / 8);
}

/* ---- the head ---- */

/* Take the room for a copy. Returns its position, or 0 if it would overwrite a copy above the floor. */
static uint64_t reserve(SharedMemory *shared, uint64_t size)
{
    uint64_t in_lap = shared->head % shared->capacity;
    bool ends_lap = in_lap == 0 || in_lap + size > shared->capacity;
    uint64_t position = ends_lap ? next_lap(shared, shared->head) : shared->head;
    bool is_empty = floor_of(shared) == shared->head;
    bool fits = position % shared->capacity + size <= shared->capacity
                && (is_empty || position + size <= floor_of(shared) + shared->capacity);
    if (!fits || size > INT32_MAX / 2 || position / 8 > POSITION_MASK)
        return 0;
    if (ends_lap)
        shared->lap_end = shared->head;
    if (is_empty)
        raise_floor(shared, position);
    shared->head = position + padded(size);
    return position;
}

/* Not through a mapping: without memory this call fails, where a store would raise SIGBUS.
 * A failure drops all copies, because the cleaner could not find its way past the hole. */
static bool write_at(SharedMemory *shared, uint64_t position, const struct iovec *parts, int count, uint64_t size)
{
    bool is_written = pwritev(shared->descriptor, parts, count, offset_of(shared, position)) == (ssize_t)size;
    if (!is_written)
        ring_drop_all(shared);
    return is_written;
}

Run *ring_begin_run(void)
{
    Run *run = PyMem_Malloc(sizeof *run);
    if (run != NULL)
        run->position = run->size = run->count = 0;
    return run;
}

static void write_run(SharedMemory *shared, Run *run)
{
    if (run == NULL)
        return;
    if (run->count && write_at(shared, run->position, &(struct iovec){run->bytes, run->size}, 1, run->size))
        for (int i = 0; i < run->count; i++)
            fill_slot(shared, run->copies[i].place, run->copies[i].position);
    run->size = run->count = 0;
}

void ring_end_run(SharedMemory *shared, Run *run)
{
    write_run(shared, run);
    PyMem_Free(run);
}

/* Write the parts of a copy at the head, or leave them to `run` if there is one. Returns whether it could. */
static bool append(SharedMemory *shared, Place place, const struct iovec *parts, int count, uint64_t size, Run *run)
{
    uint64_t position = reserve(shared, size);
    if (position == 0)
        return false;
    if (run != NULL && (position != run->position + run->size || run->size + size > RUN_BYTES)) {
        write_run(shared, run);
        run->position = position;
    }
    if (run == NULL || size > RUN_BYTES) {
        bool is_written = write_at(shared, position, parts, count, size);
        if (is_written)
            fill_slot(shared, place, position);
        return is_written;
    }
    for (int i = 0; i < count && parts[i].iov_len; i++) { /* only the value can be empty */
        memcpy(run->bytes + run->size, parts[i].iov_base, parts[i].iov_len);
        run->size += parts[i].iov_len;
    }
    while (run->size % 8)
        run->bytes[run->size++] = 0;
    PREFETCH(place.bucket);
    run->copies[run->count].place = place;
    run->copies[run->count++].position = position;
    return true;
}

/* ---- the floor ---- */

static uint64_t size_of(const Copy *copy) { return sizeof *copy + copy->key_size + copy->value_size; }

/* The slot that names the copy at `position`, whose key follows it. Its `former` is NULL if the copy is outdated. */
static Place place_of(const SharedMemory *shared, const Copy *copy, uint64_t position)
{
    uint64_t hash = digest_hash(copy + 1, copy->key_size, shared->seed);
    Place place = {&shared->header->slots[bucket_index(shared, hash) * WAYS], NULL, hash & ~POSITION_MASK};
    for (Word *slot = place.bucket; slot < place.bucket + WAYS; slot++)
        if (*slot == (place.tag | position / 8))
            place.former = slot;
    return place;
}

/* Append the copy at `position` again. If it is larger than a step, `copy` has only its beginning. */
static bool move(SharedMemory *shared, Place place, Copy *copy, uint64_t position, Run *run)
{
    uint64_t size = size_of(copy);
    if (size <= STEP_BYTES)
        return append(shared, place, &(struct iovec){copy, size}, 1, size, run);
    void *whole = PyMem_Malloc(size);
    bool is_moved = whole != NULL && pread(shared->descriptor, whole, size, offset_of(shared, position)) == (ssize_t)size
                    && append(shared, place, &(struct iovec){whole, size}, 1, size, run);
    PyMem_Free(whole);
    return is_moved;
}

/* Move a copy that the floor is about to pass, if it is worth that. */
static void rescue(SharedMemory *shared, Copy *copy, uint64_t position, Keeping keeping, Run *run)
{
    Place place = copy->kind != TOMBSTONE ? place_of(shared, copy, position) : (Place){NULL};
    if (place.former == NULL)
        return;
    bool is_kept = keeping == KEEP_ALL && size_of(copy) <= STEP_BYTES;
    if (!is_kept && is_used(shared, place.former)) {
        is_kept = true;
        forget_use(shared, place.former); /* so each use pays for one such move */
    }
    if (is_kept && move(shared, place, copy, position, run))
        shared->may_move -= keeping == KEEP_ALL ? Py_MIN(shared->may_move, size_of(copy)) : 0;
    else
        shared->lacking += copy->value_size <= SMALL_BYTES;
}

/* Raise the floor past the oldest copies, after moving some. No run may be waiting. Returns the bytes passed. */
static uint64_t pass_oldest(SharedMemory *shared, Keeping keeping)
{
    if (floor_of(shared) == shared->lap_end)
        raise_floor(shared, next_lap(shared, shared->lap_end));
    uint64_t floor = floor_of(shared);
    uint64_t end = floor < shared->lap_end ? shared->lap_end : shared->head;
    uint64_t length = Py_MIN(end - floor, STEP_BYTES);
    if (pread(shared->descriptor, shared->oldest, length, offset_of(shared, floor)) != (ssize_t)length) {
        ring_drop_all(shared);
        return length;
    }
    Run *run = ring_begin_run();
    uint64_t passed = 0;
    while (passed + sizeof(Copy) <= length) {
        Copy *copy = (Copy *)(shared->oldest + passed);
        if (passed > 0 && passed + size_of(copy) > length)
            break; /* the next step begins with it */
        rescue(shared, copy, floor + passed, keeping, run);
        passed += padded(size_of(copy));
    }
    ring_end_run(shared, run); /* first, so that a reader finds each moved value at any moment */
    raise_floor(shared, floor + passed);
    free_chunks(shared, CHUNKS_FREED + passed / CHUNK);
    return passed;
}

/* Bring the ring closer to `window`, in which `size` more bytes are to fit. */
static void make_room(SharedMemory *shared, uint64_t size, uint64_t window, Run *run)
{
    shared->may_pass += PASSES_PER_WRITE * size;
    while (shared->may_pass > 0 && ring_size(shared) + size > window) {
        write_run(shared, run);
        shared->may_pass -= pass_oldest(shared, KEEP_USED);
    }
    if (ring_size(shared) + size <= window)
        shared->may_pass = 0;
}

bool ring_add(SharedMemory *shared, const Address *address, const struct iovec parts[3], uint64_t window, Run *run)
{
    uint64_t size = parts[0].iov_len + parts[1].iov_len + parts[2].iov_len;
    if (size > window)
        return false;
    make_room(shared, size, window, run);
    free_chunks(shared, 1 + size / CHUNK); /* after a clear */
    return append(shared, (Place){address->bucket, NULL, address->tag}, parts, 3, size, run);
}

void ring_note_change(SharedMemory *shared, uint64_t size)
{
    shared->may_move = Py_MIN(shared->may_move + MOVES_PER_CHANGE * size, shared->capacity);
}

static bool is_worth_cleaning(const SharedMemory *shared, uint64_t target)
{
    return ring_size(shared) > target && shared->may_move >= STEP_BYTES;
}

bool ring_clean(SharedMemory *shared, uint64_t target, uint64_t window)
{
    if (is_worth_cleaning(shared, target))
        pass_oldest(shared, KEEP_ALL);
    else if (ring_size(shared) > window)
        pass_oldest(shared, KEEP_USED);
    else
        free_chunks(shared, CHUNKS_FREED);
    return is_worth_cleaning(shared, target) || ring_size(shared) > window || has_chunk_to_free(shared);
}

#endif
