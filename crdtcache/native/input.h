/* MessagePack that is being read, for values (decode.c) and for frames (frames.c). */
#ifndef CRDTCACHE_INPUT_H
#define CRDTCACHE_INPUT_H

#include "format.h"

typedef struct {
    Format *format;
    const uint8_t *next, *end;
    uint64_t unclaimed; /* each element takes a byte, so all containers together cannot have more than these */
    bool is_rich;
    const char *text_errors;
    PyObject *data_only; /* the value of that variable, once an object has come */
    Zone zone;
} Input;

/* At the depth `DEEPEST` it declines containers. Dicts, `is_key` and `is_rich` need the `format`. */
PyObject *read_value(Input *input, int depth, bool is_key);

/* The next `count` bytes, or NULL if there are fewer. */
static inline const char *take(Input *input, uint64_t count)
{
    if (count > (uint64_t)(input->end - input->next))
        return NULL;
    input->next += count;
    return (const char *)input->next - count;
}

static inline bool read_number(Input *input, int size, uint64_t *number)
{
    const uint8_t *bytes = (const uint8_t *)take(input, size);
    *number = 0;
    for (int i = 0; bytes != NULL && i < size; i++)
        *number = *number << 8 | bytes[i];
    return bytes != NULL;
}

/* Skip the next byte if it is `head`. */
static inline bool skip(Input *input, uint8_t head)
{
    return input->next < input->end && *input->next == head && take(input, 1) != NULL;
}

#endif
